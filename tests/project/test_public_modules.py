"""`raftfast.wire` and `raftfast.nodesconf` can be imported as modules, both compiled and in plain Python."""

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
