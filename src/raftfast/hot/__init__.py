"""The log, the wire codec, `nodes.conf`, the disk's thread and the batches of commands.

This code runs for each byte or command. Each module is written twice, and `COMPILED` chooses the twin.
"""

from typing import TYPE_CHECKING

from raftfast.extensions import COMPILED, importing_compiled

__all__ = ["COMPILED", "Offload", "PythonWriter", "RaftLog", "Writer", "batch", "log", "nodesconf", "wire"]

if TYPE_CHECKING or not COMPILED:
    import raftfast.hot.batch_py as batch
    import raftfast.hot.disk_py as disk
    import raftfast.hot.log_py as log
    import raftfast.hot.nodesconf_py as nodesconf
    import raftfast.hot.wire_py as wire
else:
    with importing_compiled():
        import raftfast.hot.batch_c as batch
        import raftfast.hot.disk_c as disk
        import raftfast.hot.log_c as log
        import raftfast.hot.nodesconf_c as nodesconf
        import raftfast.hot.wire_c as wire

from .disk_py import Writer as PythonWriter  # the compiled one can't run with gevent

Offload = disk.Offload
RaftLog = log.RaftLog
Writer = disk.Writer
