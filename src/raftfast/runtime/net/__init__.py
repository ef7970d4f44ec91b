"""Connections between nodes: links that carry messages, the listener on the peer port, and the dialer.

This package does not depend on consensus, on the cluster's state or on the disk.
"""

from .accepting import Acceptor
from .dialer import Dialer
from .link import Link
from .listener import Listener, check_free, listen
from .names import is_ours
from .peer_auth import PeerAuth, key_of
from .stats import LinkStats
from .tls import load_certificates, new_context, restore_context_class

__all__ = [
    "Acceptor",
    "Dialer",
    "Link",
    "LinkStats",
    "Listener",
    "PeerAuth",
    "check_free",
    "is_ours",
    "key_of",
    "listen",
    "load_certificates",
    "new_context",
    "restore_context_class",
]
