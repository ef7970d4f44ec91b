"""What the steady paths return to the driver, and the one event that all members handle alike on them."""

from raftfast.core.orders import StoreJob
from raftfast.messages import Message, Publish

from .member import Member

PathOrders = tuple[StoreJob | None, list[tuple[int, Message]]]
"""A job to store, and then messages to send, each with its link. The driver applies committed entries afterwards."""

NO_ORDERS: PathOrders = (None, [])
"""The result of an event that needs no further action: there is nothing to store, send or apply."""


def deliver_publish(member: Member, link: int, message: Message) -> PathOrders | None:
    """Delivers a Pub/Sub message, which changes nothing in this path. Returns None for any other message."""
    info = member.links.infos.get(link)
    if type(message) is not Publish or info is None or info.node_id is None:
        return None
    member.deliver(info, message)
    return None, []
