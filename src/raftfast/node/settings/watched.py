"""Reads files again when they change while the process runs, such as secrets and certificates."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from pathlib import Path

from raftfast.errors import ConfigError
from raftfast.runtime.threads import in_own_thread

from .secret_frames import hides_variables

CHECK_INTERVAL = 10.0
"""Seconds between two checks of the files."""

_log = logging.getLogger("raftfast.node")


class Watched[T]:
    """The parsed content of some files. `now` is the result of the last successful `read`.

    `read` runs in a thread of its own. It may raise ConfigError or OSError if the files can't be used. The constructor
    reads the files: it blocks, and raises ConfigError.
    """

    now: T

    def __init__(self, files: Sequence[Path], read: Callable[[], T]) -> None:
        self._files = files
        self._read = read
        self._seen: list[bytes] | None = None
        self._reload()

    async def change(self) -> T:
        """Waits until the content changes and returns it. Waits forever if there are no files.

        Ignores files that can't be used, and logs each new fault once.
        """
        last_fault = ""
        while self._files:
            await asyncio.sleep(CHECK_INTERVAL)
            try:
                if await asyncio.wrap_future(in_own_thread("raftfast-secret", self._reload)):
                    return self.now
                last_fault = ""
            except (ConfigError, RuntimeError) as error:  # RuntimeError: no thread can be started
                if str(error) != last_fault:
                    last_fault = str(error)
                    _log.warning("%s; the previous content stays in use", last_fault)
        forever: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        return await forever

    @hides_variables
    def _reload(self) -> bool:
        """Reads the files. Returns whether they have changed since the last successful read. Blocking."""
        try:
            seen = [file.read_bytes() for file in self._files]
            if seen == self._seen:
                return False
            self.now = self._read()
        except OSError as error:
            raise ConfigError(f"{error.filename}: {error.strerror}") from None
        self._seen = seen  # `read` may have seen newer content: the next check finds out
        return True
