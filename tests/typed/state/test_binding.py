"""Keywords and defaults of a command are bound as Python binds them, without the slow `Signature.bind`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import raftfast
from raftfast.typed.state.commands import CommandSpec
from raftfast.typed.values.encoding import Form
from twins import IMPLEMENTATIONS, load_twin

NAMES = ("a", "b", "c", "d")


def outcome(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except TypeError as error:
        return str(error)


@pytest.mark.medium
@pytest.mark.parametrize("twin", IMPLEMENTATIONS)
@settings(max_examples=150)
@given(
    count=st.integers(0, 4),
    optional=st.integers(0, 4),
    args=st.lists(st.integers(0, 9), max_size=5).map(tuple),
    kwargs=st.dictionaries(st.sampled_from((*NAMES, "self", "other")), st.integers(10, 19) | st.none(), max_size=4),
)
def test_binding_agrees_with_inspect(twin: str, count: int, optional: int, args: Any, kwargs: Any) -> None:
    names = NAMES[:count]
    defaults = {name: None if name == "d" else name for name in names[max(count - optional, 0) :]}
    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    signature = inspect.Signature(
        [
            inspect.Parameter(name, kind, default=defaults.get(name, inspect.Parameter.empty))
            for name in ("self", *names)
        ]
    )

    def expected() -> tuple[Any, ...]:
        bound = signature.bind(None, *args, **kwargs)
        bound.apply_defaults()
        return bound.args[1:]

    class Spec(load_twin(twin, "dispatch").Spec):
        def _check_call(self, args: Any, kwargs: Any) -> None:
            expected()
            pytest.fail("a valid call has taken the slow way")

    codec = Form(int).codec
    spec = Spec(print, b"f ", names, defaults, codec, codec, 0, (10, 10))
    assert outcome(lambda: spec.bound(args, kwargs)) == outcome(expected)


class Shop(raftfast.State):
    @raftfast.command
    def put(self, key: str, count: int = 1, note: str | None = None) -> None:
        pass


def test_each_spelling_of_a_call_gives_the_same_command(monkeypatch: pytest.MonkeyPatch) -> None:
    plain = Shop.put.encode("a", 1, None)
    monkeypatch.delattr(CommandSpec, "_check_call")
    assert {Shop.put.encode("a"), Shop.put.encode(note=None, key="a"), Shop.put.encode("a", count=1)} == {plain}


@pytest.mark.parametrize(
    ("args", "kwargs", "text"),
    [
        ((), {"count": 1}, "missing a required argument: 'key'"),
        (("a",), {"key": "a"}, "multiple values for argument 'key'"),
        (("a",), {"cont": 1}, "unexpected keyword argument 'cont'"),
        (("a", 1, None, 2), {}, "too many positional arguments"),
    ],
)
def test_wrong_call_names_its_mistake(args: Any, kwargs: Any, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        Shop.put.encode(*args, **kwargs)
