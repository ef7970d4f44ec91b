"""Sends MODULE messages to other members, and hands those that arrive to the part that has their module id."""

from collections.abc import Callable

from raftfast.messages import Module

from .engine import Engine


class Modules:
    """The MODULE messages of one node."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.handlers: dict[int, Callable[[int, str, Module], None]] = {}
        """By module id. A handler gets the link, the sender's id and the message."""
        engine.member.on_module = self._on_message

    def send(self, link: int, message: Module) -> None:
        if link in self._engine.links:
            self._engine.links[link].send_module(message)

    def _on_message(self, link: int, node_id: str, message: Module) -> None:
        if message.module_id in self.handlers:
            self.handlers[message.module_id](link, node_id, message)
        else:
            self._engine.member.count("messages_ignored_module")
