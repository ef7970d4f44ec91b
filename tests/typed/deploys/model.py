"""The replicated state as docs/updating.md describes it. It has no log, no snapshot and no encoding."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import NamedTuple

from .schema import Fields, Record, Records, Release, Use, Value, completed, completed_fields, having_use


class Call(NamedTuple):
    caller: Release
    verb: str
    given: dict[str, Value]

    @property
    def arguments(self) -> dict[str, Value]:
        """All arguments, with the caller's defaults for what it has left out."""
        return completed_fields(self.given, self.caller.commands[self.verb], self.caller.records)

    def is_known_to(self, release: Release) -> bool:
        """Returns whether the call uses nothing that a release lacks."""
        own = release.commands.get(self.verb)
        written = self.caller.commands[self.verb]
        return own is not None and release.holds_fields(self.arguments, own, written, self.caller.records)


@dataclass(frozen=True)
class Model:
    """The state of a cluster. It has only the fields of the agreed release."""

    agreed: Release
    recorded: Release
    """The agreed release, in which each default is the first that the cluster has agreed on."""
    state: dict[str, Value]
    calls: tuple[Call, ...] = ()
    """The calls that a log may still contain."""

    @classmethod
    def of(cls, release: Release) -> Model:
        return cls(release, release, completed_fields({}, release.fields, release.records))

    def after_agreement(self, release: Release) -> Model:
        def kept(fields: Fields, before: Fields) -> Fields:
            return {
                name: each._replace(
                    default=before[name].default if name in before else completed(each.default, release.records)
                )
                for name, each in fields.items()
            }

        old = self.recorded
        stored = old.names_in(old.fields.values())
        records: Records = {
            name: kept(fields, old.records[name] if name in stored else {}) for name, fields in release.records.items()
        }
        fields = kept(release.fields, old.fields)
        recorded = replace(release, records=records, fields=fields, arguments=kept(release.arguments, old.arguments))
        return Model(release, recorded, completed_fields(self.state, fields, records), self.calls)

    def after_call(self, call: Call) -> Model:
        release = self.recorded
        given = completed_fields(call.arguments, release.commands[call.verb], release.records)
        key = given.get("key")
        items = dict(self.state["items"])
        state = self.state | {"items": items}
        match call.verb.split("_"):
            case ["put"]:
                items[key] = given["item"]
                state["total"] += _counted(given["item"].fields, release.records["Item"])
            case ["book"]:
                state["total"] += release.prices[max(release.prices)] + _counted(given, release.arguments)
                state |= {name: given[name] for name in having_use(release.arguments, Use.WRITTEN)}
                if key in items:
                    written = dict.fromkeys(having_use(release.records["Item"], Use.WRITTEN), state["total"])
                    items[key] = items[key].having(item_id=items[key].fields["item_id"] + 1, **written)
            case ["drop"]:
                items.pop(key, None)
            case ["rebuild"]:
                state["items"] = {name: item for name, item in items.items() if item.fields["item_id"]}
            case ["create"]:
                items[key] = completed(Record("Item", {"item_id": 1}), self.agreed.records)
            case ["set", name]:
                state[name] = given["value"]
            case ["edit", name] if key in items:
                items[key] = items[key].having(**{name: given["value"]})
            case ["backfill", name]:
                state[name] = [state[release.backfills[name]]]
        return Model(self.agreed, release, state, (*self.calls, Call(release, call.verb, given)))

    # ------------------------------------------------------------------ the section "Roll back"

    def is_ahead_of(self, release: Release) -> bool:
        """Returns whether the cluster has agreed on a later program."""
        return release.number < self.agreed.number and release.program != self.agreed.program

    def must_stop(self, release: Release) -> bool:
        """Returns whether no node may run this release."""
        if not self.is_ahead_of(release):
            return False
        if release.version < self.agreed.version or not self.state.keys() <= release.fields.keys():
            return True
        return not (self._fits(release) or self.stores_less(release))

    def _fits(self, release: Release) -> bool:
        return release.holds_fields(self.state, release.fields, self.recorded.fields, self.recorded.records)

    def may_stop(self, release: Release) -> bool:
        """Returns whether something that this release lacks has been used."""
        is_unused = self._fits(release) and all(call.is_known_to(release) for call in self.calls)
        return self.must_stop(release) or not is_unused or self._lacks_zone(release)

    def _lacks_zone(self, release: Release) -> bool:
        """Returns whether this release can't read the zones, which callers send once the cluster has agreed on them."""
        return self.agreed.has_zone and not release.has_zone

    def may_reject(self, caller: Release, member: Release) -> bool:
        """Returns whether three programs run: see "A field with a changed default is deleted" in the reference."""
        is_caller_ahead = caller.number > self.agreed.number and caller.program != self.agreed.program
        return is_caller_ahead and self.is_ahead_of(member)

    def stores_less(self, release: Release) -> bool:
        """Returns whether no member may run this release, because a record lacks a field. A client may."""
        agreed = self.agreed
        stored = agreed.names_in(agreed.fields.values()) & release.names_in(release.fields.values())
        lacks_field = any(
            not agreed.records[name].keys() <= release.records[name].keys()
            or agreed.libraries[name] == "pydantic" != release.libraries[name]
            for name in stored & agreed.records.keys()
        )
        return self.is_ahead_of(release) and (lacks_field or self._lacks_zone(release))


def _counted(values: dict[str, Value], fields: Fields) -> int:
    return sum(values[name] - each.base for name, each in having_use(fields, Use.COUNTED).items())
