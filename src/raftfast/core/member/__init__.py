"""One member of a cluster, without any I/O: the order of a turn, and the names that other folders use."""

from raftfast.core.membership.roles import DataPlane
from raftfast.core.orders import Capture, Event, Orders, PieceRead, PieceWrite, StoreJob
from raftfast.core.origin import Identity, Origin, PeerNames
from raftfast.core.phase import Phase

from .client import FeedClient
from .doubt import Need
from .follower_path import FollowerPath
from .leader_path import LeaderPath
from .member import Member
from .path_orders import NO_ORDERS, PathOrders
from .steady import Path, steady_path

__all__ = [
    "NO_ORDERS",
    "Capture",
    "DataPlane",
    "Event",
    "FeedClient",
    "FollowerPath",
    "Identity",
    "LeaderPath",
    "Member",
    "Need",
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
