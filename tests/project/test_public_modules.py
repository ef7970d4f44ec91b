"""The import paths of the releases work: `raftfast.store`, and `wire` and `nodesconf` with either twin."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from twins import IMPLEMENTATIONS

PROGRAM = """
import raftfast.nodesconf
import raftfast.wire as wire
from raftfast.nodesconf import crc64
from raftfast.wire import FrameDecoder, Hello

import raftfast
from twins import IMPLEMENTATIONS, load_twin

assert raftfast.COMPILED is (IMPL == "c")
assert wire is raftfast.wire is load_twin(IMPL, "wire")
assert raftfast.nodesconf is load_twin(IMPL, "nodesconf")
assert FrameDecoder is wire.FrameDecoder
assert crc64 is raftfast.nodesconf.crc64
assert all(load_twin(impl, "wire").Hello is Hello for impl in IMPLEMENTATIONS)
"""


@pytest.mark.parametrize("impl", IMPLEMENTATIONS)
def test_wire_and_nodesconf_can_be_imported_as_modules(impl: str) -> None:
    environment = {
        **os.environ,
        "RAFTFAST_NO_EXTENSIONS": "" if impl == "c" else "1",
        "PYTHONPATH": os.pathsep.join(sys.path),
    }
    program = f"IMPL = {impl!r}\n{PROGRAM}"
    ran = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr


RELEASED_NAMES_OF_STORE = """
COMMANDS Encoded Key KeyValueStore MAX_KEY_BYTES Members NO_LIST NO_SCRIPTS OK Over Push ReplyError Row SCRIPTS Status
Text Value View check_keys check_pattern decode_command decode_result digest_of encode_command encode_reply find
integer now_ms pack parse_int pieces_of put read_reply size_of split text
"""


def test_store_has_the_names_of_all_releases() -> None:
    names: dict[str, object] = {}
    exec("from raftfast.store import *", names)
    assert set(RELEASED_NAMES_OF_STORE.split()) - set(names) == set()
