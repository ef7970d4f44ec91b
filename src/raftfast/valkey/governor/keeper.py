"""Keeps one server in the role that the group has given it."""

import logging
from ssl import SSLError

from raftfast.node import Node
from raftfast.valkey.resp.replies import ReplyError

from .advice import Trouble
from .connection import ServerConnection
from .group import Group
from .orders import Order, Orders, orders, orders_to_follow
from .reports import NOWHERE, Report

_log = logging.getLogger("raftfast.governor")

_CORRECTION = f"put `replicaof {NOWHERE.replace(':', ' ')}` into its configuration file"


class Keeper:
    """Asks the server at `address` what it does, and tells it what it should do. `connection` leads to it."""

    def __init__(self, node: Node[Group], address: str, connection: ServerConnection) -> None:
        self._node = node
        self._address = address
        self._connection = connection
        self._carried_out = -1
        """The latest epoch whose orders the server has carried out; -1 if it has just started."""
        self._run_id = ""
        self._trouble = Trouble()

    async def poll(self, *, has_primary_ended: bool = False) -> Report:
        """Asks the server, and corrects its role and settings. Returns the report for the members.

        Raises RaftError if there are orders, and the group can't confirm them now.
        """
        group = self._node.state
        epoch = group.epoch
        try:
            server = await self._connection.ask()
            if server.run_id != self._run_id:
                if self._run_id and not server.follows:
                    _log.warning("the server %s took writes when it started: %s", self._address, _CORRECTION)
                self._run_id = server.run_id
                self._carried_out = -1
            if server.is_loading:
                return Report(self._carried_out, server)
            if has_primary_ended and server.follows == group.primary and not server.is_linked:
                # It would copy the old data of a primary that restarts and is promoted by hand. Stopping that is always
                # safe, so it needs no majority.
                await self._send(*orders_to_follow(server, NOWHERE))
                return Report(self._carried_out, server)
            is_new = self._carried_out < epoch
            told = orders(group, self._address, server, is_new=is_new, has_primary_ended=has_primary_ended)
            if epoch != group.epoch or (told and not await self._send_orders(told, epoch)):
                return Report(self._carried_out, server)
            if told:
                server = await self._connection.ask()
                if server.run_id != self._run_id:
                    return Report(-1, server)
            self._carried_out = epoch
            self._trouble.end()
            return Report(epoch, server)
        except ReplyError as error:
            self._trouble.note(f"the server {self._address} refuses: {error}")
        except ConnectionRefusedError:
            self._trouble.note(f"the server {self._address} is not running")
            return Report(epoch, None, is_gone=True)
        except SSLError as error:
            self._trouble.note(f"the server {self._address} can't be asked with TLS: {error.reason or error}")
        except OSError:
            self._trouble.note(f"the server {self._address} does not answer")
        return Report(self._carried_out, None)

    async def _send_orders(self, told: Orders, epoch: int) -> bool:
        """Sends orders to the server. Stops and returns False if the group has made another decision meanwhile."""
        if self._carried_out == epoch:
            _log.warning("the server %s was changed by hand: restoring its role and settings", self._address)
        for together in told:
            # This process may have been stopped since it last heard of the group.
            await self._node.barrier()
            if self._node.state.epoch != epoch:
                return False
            await self._send(together)
        return True

    async def _send(self, together: list[Order]) -> None:
        _log.info("telling the server %s: %s", self._address, ", ".join(map(" ".join, together)))
        await self._connection.call(together)
