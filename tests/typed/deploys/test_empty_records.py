"""An empty record becomes a pydantic model."""

from __future__ import annotations

import pytest

from updated_members import Members
from written_releases import Releases

TAGS = """
import dataclasses, pydantic, raftfast

{record}

class Tags(raftfast.State):
    tags: {container}[str, Tag]

    @raftfast.command
    def put(self, name: str) -> None:
        self.tags[name] = Tag()
"""


@pytest.mark.parametrize("container", ["dict", "raftfast.LargeDict"])
@pytest.mark.parametrize("body", ["pass", "color: str = ''"])
def test_members_agree_on_model_fields_set(tmp_path, monkeypatch, container: str, body: str) -> None:
    releases = Releases(tmp_path, monkeypatch)
    records = ("@dataclasses.dataclass\nclass Tag: pass", f"class Tag(pydantic.BaseModel): {body}")
    old, new = (releases.load(TAGS.format(record=each, container=container)).Tags for each in records)
    members = Members(old)
    for at, member in enumerate(members):
        member.compact()
        member.restart(new)
        members.call(member, "put", str(at))
        if body == "pass":
            members.assert_equal()
    members.agree()
    members.assert_equal()
    assert len({repr([tag.model_fields_set for tag in each.state.tags.values()]) for each in members}) == 1
