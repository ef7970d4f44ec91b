"""The client port: serves a node, and optionally the built-in store, to Redis clients over RESP2 and RESP3."""

from .client_listener import ClientListener, bind, serve, users_of
from .command import ENDPOINT_TYPES
from .request_parser import Limits

__all__ = ["ENDPOINT_TYPES", "ClientListener", "Limits", "bind", "serve", "users_of"]
