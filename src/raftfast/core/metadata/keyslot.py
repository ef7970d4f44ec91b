"""The hash slot of a key (NODESCONF 3.2, KEYSLOT). Slot owners are in `state`."""

import binascii

from raftfast.records import SLOTS


def key_slot(key: bytes) -> int:
    """Returns the slot of `key`: CRC16/XMODEM modulo 16384, computed over the key's hash tag if it has one.

    The tag is the text between the first `{` and the next `}`, unless it is empty.
    """
    opened = key.find(b"{")
    if opened >= 0:
        closed = key.find(b"}", opened + 1)
        if closed > opened + 1:
            key = key[opened + 1 : closed]
    return binascii.crc_hqx(key, 0) % SLOTS
