"""A second import path for `raftfast.valkey.store`, which released programs use."""

from .valkey.store import *  # noqa: F403
from .valkey.store import __all__ as __all__
