"""Code that runs for each byte or command. Each module is written twice, and `COMPILED` chooses the twin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftfast.extensions import COMPILED

__all__ = [
    "COMPILED",
    "Offload",
    "PythonWriter",
    "RaftLog",
    "Writer",
    "batch",
    "codec",
    "log",
    "nodesconf",
    "typed",
    "wire",
]

if TYPE_CHECKING or not COMPILED:
    import raftfast.hot.batch_py as batch
    import raftfast.hot.codec_py as codec
    import raftfast.hot.disk_py as disk
    import raftfast.hot.log_py as log
    import raftfast.hot.nodesconf_py as nodesconf
    import raftfast.hot.typed_py as typed
    import raftfast.hot.wire_py as wire
else:
    try:
        import raftfast.hot.batch_c as batch
        import raftfast.hot.codec_c as codec
        import raftfast.hot.disk_c as disk
        import raftfast.hot.log_c as log
        import raftfast.hot.nodesconf_c as nodesconf
        import raftfast.hot.typed_c as typed
        import raftfast.hot.wire_c as wire
    except ImportError as error:
        raise ImportError(
            f"{error}: the compiled modules do not match the sources; in a checkout, run "
            "`python setup.py build_ext --inplace`"
        ) from error

from .disk_py import Writer as PythonWriter  # the compiled one can't run with gevent

Offload = disk.Offload
RaftLog = log.RaftLog
Writer = disk.Writer
