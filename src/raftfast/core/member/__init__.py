"""One member of a cluster, without any I/O: the order of a turn, and the names that other folders use."""

from raftfast.core.membership.roles import DataPlane
from raftfast.core.orders import Capture, Event, Orders, PieceRead, PieceWrite, StoreJob
from raftfast.core.origin import Identity, Origin, PeerNames
from raftfast.core.phase import Phase

from .client import FeedClient
from .member import Member
from .steady import ClientPath, FollowerPath, LeaderPath, Path, PathOrders, steady_path

__all__ = [
    "Capture",
    "ClientPath",
    "DataPlane",
    "Event",
    "FeedClient",
    "FollowerPath",
    "Identity",
    "LeaderPath",
    "Member",
    "Orders",
    "Origin",
    "Path",
    "PathOrders",
    "PeerNames",
    "Phase",
    "PieceRead",
    "PieceWrite",
    "StoreJob",
    "steady_path",
]
