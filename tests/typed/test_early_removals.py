"""A node stops if a command needs a field that its release has deleted."""

from typing import Any

import pytest

from raftfast.errors import ProgramMismatch
from releases import release
from updated_members import Members

SOURCE = """
import raftfast


class Sales(raftfast.State):  # until 0
class Sales(raftfast.State, version=2):  # since 1
    count: int = 0  # until 2

    @raftfast.command
    def sell(self) -> None:
        self.count += 1

    @raftfast.command
    def reset(self) -> None:
        self.count = 0

    @raftfast.command
    def typo(self) -> None:
        self.cuont += 1
"""


def sales(number: int) -> Any:
    return release(number, SOURCE).Sales


@pytest.mark.parametrize("verb", ["sell", "reset", "typo"])
def test_command_uses_a_deleted_field(verb: str) -> None:
    members = Members(sales(0))
    members[0].restart(sales(3))
    stop = f"Sales.{verb} uses the field count, which this release has deleted"
    with pytest.raises(AttributeError) if verb == "typo" else pytest.raises(ProgramMismatch, match=stop):
        members.call(members[1], verb)
