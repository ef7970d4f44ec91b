"""Starts `lua_process` for the scripts of a member, and talks to it."""

import asyncio
import socket
import subprocess
import sys
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from signal import SIGALRM
from typing import cast

from raftfast.valkey.resp.replies import Encoded, ReplyError, StatusReply, Value, double, encode_reply, read_reply, text

_PROGRAM = Path(__file__).with_name("lua_process.py")

_Call = Callable[[list[bytes]], Value]


class CompileError(ReplyError):
    """A script is not valid Lua."""


class Interpreter:
    """The process in which scripts run, one after another. It is started when it is first needed."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._lock = asyncio.Lock()

    async def compile(self, script: bytes) -> None:
        """Raises CompileError if the script is not valid Lua."""
        await self._request([script], lambda line: None)

    async def run(self, script: bytes, keys: list[bytes], arguments: list[bytes], resp3: bool, call: _Call) -> Encoded:
        """Runs a script and returns its reply, which may be an error. `call` runs a command of the script.

        Raises CompileError if the script is not valid Lua. Raises another ReplyError if the script was ended before it
        had finished. The caller must then drop its changes.
        """
        pieces = await self._request([script, keys, arguments, int(resp3)], call)
        return Encoded(b"".join(each if isinstance(each, bytes) else encode_reply(each, resp3) for each in pieces))

    async def _request(self, request: Value, call: _Call) -> list[bytes | float]:
        async with self._lock:
            reader, writer = self._streams or await self._start()
            try:
                await _send(writer, request)
                while (frame := await _receive(reader))[:1] == b"?":
                    line = [each if isinstance(each, bytes) else double(each) for each in _list_of(frame)]
                    await _send(writer, call(line))
            except asyncio.IncompleteReadError, ConnectionError:
                is_late = self._process is not None and self._process.wait() == -SIGALRM
                self.close()
                reason = "ran for too long" if is_late else "needs too much memory"
                raise ReplyError(f"ERR the script {reason}, and has changed nothing") from None
            except BaseException:  # the process waits in the middle of a script
                self.close()
                raise
        if frame[:1] == b"-":
            raise CompileError(f"ERR Error compiling script (new function): {text(frame[1:])}")
        return _list_of(frame)

    async def _start(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        ours, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", str(_PROGRAM)],  # -P: the program must not import its neighbours
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=subprocess.DEVNULL,  # what Lua says may quote a client's data
            )
        self._streams = await asyncio.open_connection(sock=ours)
        return self._streams

    def close(self) -> None:
        """Ends the process. The next script gets a new one."""
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


def _list_of(frame: bytes) -> list[bytes | float]:
    """Returns the strings and numbers in a frame of the process."""
    found = cast("list[bytes]", read_reply(BytesIO(frame[1:])))
    return [float(each) if isinstance(each, StatusReply) else each for each in found]


async def _send(writer: asyncio.StreamWriter, value: Value) -> None:
    data = encode_reply(value)
    writer.write(b"%d\n%b" % (len(data), data))
    await writer.drain()


async def _receive(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int(await reader.readuntil(b"\n")))
