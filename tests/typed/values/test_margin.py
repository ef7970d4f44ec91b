"""The import refuses a build whose walk would take a shared object for one in a single place."""

import pytest

from raftfast.typed.values import walk_py
from raftfast.typed.values.margin import check_margin
from twins import IMPLEMENTATIONS, load_twin


@pytest.mark.parametrize("impl", IMPLEMENTATIONS)
def test_this_build_passes(impl: str) -> None:
    check_margin(load_twin(impl, "walk"))


def test_walk_that_expects_one_reference_more_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(walk_py, "_ALONE", walk_py._ALONE + 1)
    with pytest.raises(RuntimeError, match=r"miscounts references.*RAFTFAST_NO_EXTENSIONS=1"):
        check_margin(walk_py)
