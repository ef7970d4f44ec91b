"""The laws of `raftfast.typed.values.encoding`, for drawn classes and values, on both twins."""

from __future__ import annotations

import decimal
import json
from types import ModuleType
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import raftfast
from drawn_classes import Drawn, drawn_types, exact, hooks_running, mutable_ids, parts
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.program_tables import AGREED, PROGRAM
from raftfast.typed.machine.router import OWN, TABLES, Router
from raftfast.typed.state.program import with_recorded_defaults
from raftfast.typed.values.encoding import Dialect, Form, Unreadable, Unwritten, packed
from twins import IMPLEMENTATIONS, load_twin

TWINS: list[ModuleType] = [load_twin(impl, "codec") for impl in IMPLEMENTATIONS]
MARKED = Dialect(is_marked=True)

pytestmark = pytest.mark.slow
drawing = settings(suppress_health_check=list(HealthCheck))


def readings(form: Form, text: str, size: int) -> list[Any]:
    """Returns the value of a text, read in each way."""
    data = packed(text)
    pieces = [data[at : at + 3] for at in range(0, len(data), 3)]
    return [form.decode(text), form.decode(data), form.decode_pieces(pieces, size)]


@drawing
@given(drawn_types, st.data(), st.integers(1, 60))
def test_what_is_read_equals_what_was_written_whatever_hooks_do(drawn: Drawn, data: st.DataObject, size: int) -> None:
    """Laws 1, 2 and 3."""
    for recipe in data.draw(st.lists(drawn.recipes, min_size=1, max_size=3)):
        value = recipe(0)
        wanted = exact(value)
        values = [value]
        for dialect in (Dialect(), MARKED, Dialect(is_short=True)):
            forms = [Form(drawn.hints[0], None, dialect, twin) for twin in TWINS]
            text = forms[-1].write(value)
            json.loads(text)
            for form in forms:
                with hooks_running(), decimal.localcontext(prec=1, capitals=0):
                    assert form.write(value) == text
                    assert b"".join(form.pieces(value, size=size)) == packed(text)
                    values += [*readings(form, text, size), form.copy(value)]
        for each in values:
            assert exact(each) == wanted
        shared = [each for found in values[1:] for each in mutable_ids(found)]
        assert len(shared) == len(set(shared))
        assert not set(shared) & set(mutable_ids(value))


@drawing
@given(drawn_types, st.data(), st.integers(1, 60))
def test_two_releases_read_each_others_values(drawn: Drawn, data: st.DataObject, size: int) -> None:
    """Laws 3 and 5: in a dict, in the commands during an update, and in its snapshots."""
    recipe = data.draw(drawn.recipes)
    old_value, new_value = recipe(0), recipe(1)
    for twin in TWINS:
        old, new = (Form(hint, None, MARKED, twin) for hint in drawn.hints)
        with hooks_running():
            grown = readings(new, old.write(old_value), size)
            shrunk = readings(old, new.write(new_value), size)
        assert [exact(each) for each in grown] == [exact(new_value)] * 3
        assert [exact(each) for each in shrunk] == [exact(old_value)] * 3
        shared = [each for found in grown for each in mutable_ids(found)]
        assert len(shared) == len(set(shared))

        first = Form(drawn.hints[0], twin=twin)
        for unwritten in (Unwritten.UNKNOWN, Unwritten.UNKNOWN_DEFAULTS):
            during = Form(drawn.hints[1], first.tree, Dialect(unwritten), twin)
            assert during.write(new_value) == first.write(old_value)
            assert b"".join(during.pieces(new_value, size=size)) == packed(first.write(old_value))


def state_of(hint: Any) -> Router:
    def put(self: Any, value: Any) -> None:
        self.values.append(value)
        self.last = self.values[-1:]

    put.__annotations__["value"] = hint
    body = {"__annotations__": {"values": list[hint], "last": list[hint]}, "put": raftfast.command(put)}
    router = Router(type("Values", (raftfast.State,), body)())
    router.cluster_level = lambda: 3
    return router


@settings(drawing, max_examples=settings().max_examples // 2)
@given(drawn_types, st.data())
def test_restored_member_equals_one_that_applied_the_log(drawn: Drawn, data: st.DataObject) -> None:
    """Law 4, with a restart at each point of an update."""
    recipes = data.draw(st.lists(drawn.recipes, min_size=2, max_size=2))
    states: list[Any] = [state_of(hint).own for hint in drawn.hints]
    programs = [state._inner.schema.program for state in states]
    log = []
    for release, program in enumerate((programs[0], with_recorded_defaults(programs[1], programs[0]))):
        log.append(TABLES + Tables.write.encode(PROGRAM, {}, {AGREED: program.text()}, 0.0))
        log += [OWN + type(states[release]).put.encode(recipe(release)) for recipe in recipes]
    wanted = [recipe(1) for recipe in recipes * 2]
    for restart in range(len(log) + 1):
        before, after = state_of(drawn.hints[restart > 3]), state_of(drawn.hints[1])
        with hooks_running():
            for index, command in enumerate(log[:restart], 1):
                before.apply(index, command)
            after.restore(before.snapshot())
            for index, command in enumerate(log[restart:], restart + 1):
                after.apply(index, command)
        state: Any = after.own
        assert exact([state.values, state.last]) == exact([wanted, wanted[-1:]])
        shared = mutable_ids([state.values, state.last])
        assert len(shared) == len(set(shared))


@drawing
@given(drawn_types, drawn_types, st.data())
def test_value_of_another_type_is_refused_or_read_back(drawn: Drawn, other: Drawn, data: st.DataObject) -> None:
    """Law 1, and both twins give the same error."""

    def outcome(call: Any, *arguments: Any) -> Any:
        try:
            return exact(call(*arguments))
        except (TypeError, ValueError) as error:
            return type(error), str(error)

    whole = data.draw(other.recipes)(0)
    forms = [Form(drawn.hints[0], twin=twin) for twin in TWINS]
    for value in list(parts(whole))[:10]:
        for verb in ("write", "copy"):
            assert outcome(getattr(forms[0], verb), value) == outcome(getattr(forms[-1], verb), value)
        if outcome(forms[0].write, value)[0] is str:
            assert forms[0].write(forms[0].copy(value)) == forms[0].write(value)
    text = Form(other.hints[0]).write(whole)
    found = outcome(forms[0].decode, text)
    assert found == outcome(forms[-1].decode, text)
    assert not issubclass(found[0], Exception) or issubclass(found[0], Unreadable)
