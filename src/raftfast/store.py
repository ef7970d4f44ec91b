"""The names that `raftfast.store` had in 0.1 and 0.2, for programs that use them. The code is in `raftfast.valkey`."""

from .valkey.resp import *  # noqa: F403
from .valkey.resp import StatusReply as Status  # noqa: F401
from .valkey.store import *  # noqa: F403
from .valkey.store.builtin_scripts import NO_SCRIPTS as NO_SCRIPTS
