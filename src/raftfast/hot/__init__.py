"""Chooses between the compiled modules and their pure Python twins.

All modules are compiled, or all are pure: `COMPILED` says which. The pure twins are used if no compiled module is
installed, or if `RAFTFAST_NO_EXTENSIONS` is set to anything except the empty string or a word such as `0` or `no`. A
compiled module that is installed but can't be loaded raises an error: there is no silent fallback.
"""

from __future__ import annotations

import importlib.util
import os
from typing import TYPE_CHECKING

from raftfast.spelling import FALSE_WORDS

__all__ = [
    "COMPILED",
    "Offload",
    "PythonWriter",
    "RaftLog",
    "Writer",
    "batch",
    "codec",
    "lead",
    "log",
    "nodesconf",
    "typed",
    "wire",
]

_MODULES = (
    "batch_c",
    "codec_c",
    "disk_c",
    "lead_c",
    "log_c",
    "nodesconf_c",
    "typed_c",
    "wire_c",
)


def _choose() -> bool:
    """Returns whether to use the compiled modules. Raises ImportError if only some of them were built."""
    if os.environ.get("RAFTFAST_NO_EXTENSIONS", "").lower() not in ("", *FALSE_WORDS):
        return False
    absent = [module for module in _MODULES if importlib.util.find_spec(f"{__name__}.{module}") is None]
    if absent and len(absent) < len(_MODULES):
        raise ImportError(
            f"raftfast is only partly built: {', '.join(absent)} missing; reinstall it, or set RAFTFAST_NO_EXTENSIONS=1"
        )
    return not absent


COMPILED: bool = _choose()
"""True if the compiled modules are in use."""

if TYPE_CHECKING or not COMPILED:
    import raftfast.hot.batch_py as batch
    import raftfast.hot.codec_py as codec
    import raftfast.hot.disk_py as disk
    import raftfast.hot.lead_py as lead
    import raftfast.hot.log_py as log
    import raftfast.hot.nodesconf_py as nodesconf
    import raftfast.hot.typed_py as typed
    import raftfast.hot.wire_py as wire
else:
    try:
        import raftfast.hot.batch_c as batch
        import raftfast.hot.codec_c as codec
        import raftfast.hot.disk_c as disk
        import raftfast.hot.lead_c as lead
        import raftfast.hot.log_c as log
        import raftfast.hot.nodesconf_c as nodesconf
        import raftfast.hot.typed_c as typed
        import raftfast.hot.wire_c as wire
    except ImportError as error:
        raise ImportError(
            f"{error}: the compiled modules do not match the sources; in a checkout, run "
            "`python setup.py build_ext --inplace`"
        ) from error

from .disk_py import Writer as PythonWriter  # noqa: E402  # the compiled one can't run with gevent

Offload = disk.Offload
RaftLog = log.RaftLog
Writer = disk.Writer
