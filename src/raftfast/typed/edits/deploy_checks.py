"""Refuses the start of a member whose deploy would lose jobs of an `Outbox`, split a stored object, or diverge."""

import logging

from raftfast.errors import ProgramMismatch
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.state.atomic.old_values import refused_values, shared_places
from raftfast.typed.state.program import Program
from raftfast.typed.state.state import State
from raftfast.typed.state.unstored import is_plain_dict

from .command_code import users_in_force, users_of

_log = logging.getLogger("raftfast.node")


def check_deploy(state: State, tables: Tables, agrees_at_once: bool) -> None:
    """Raises ProgramMismatch. Call it once the member has caught up, and before it publishes its program."""
    inner = state._inner
    if inner.schema.agreed is not None and not agrees_at_once:
        _check_outboxes(state, tables, inner.schema.agreed)
        _check_dicts(state, inner.schema.agreed)
    if inner.plan.is_atomic and not (inner.schema.is_atomic or inner.is_new):
        _check_stored_values(state)


def _check_outboxes(state: State, tables: Tables, agreed: Program) -> None:
    """Until the agreement, a new field is not stored, and updated members lack a deleted one."""
    plan = state._inner.plan
    for name in sorted(plan.outboxes.keys() - agreed.fields.keys()):
        if verbs := users_of(state, name, agreed.version) & agreed.commands.keys():
            version = max(plan.version, agreed.version + 1)
            raise ProgramMismatch(
                f"{plan.name}.{min(verbs)} uses the new Outbox {name}, which would lose its jobs until all members "
                f"and clients have it: give the class version={version}, and keep the old method with "
                f"@{min(verbs)}.before({version}); see docs/updating.md"
            )
    for name in sorted(set(agreed.outboxes) - plan.outboxes.keys()):
        if verbs := users_in_force(tables, name, agreed.version):
            raise ProgramMismatch(
                f"{plan.name} lacks the Outbox {name}, to which {min(verbs)} still adds jobs on other members: first "
                "deploy a release that keeps the Outbox, but does not use it; see docs/updating.md"
            )


def _check_dicts(state: State, agreed: Program) -> None:
    """An atomic command checks and limits each row of a `LargeDict`, but a dict as a whole."""
    plan = state._inner.plan
    for name in plan.fields if agreed.is_atomic else ():
        if name in agreed.fields and is_plain_dict(plan, name):
            raise ProgramMismatch(
                f"{plan.name}.{name} is a dict, but the cluster still runs atomic commands: first deploy a release "
                "that only removes atomic=True, and keeps the LargeDict; see docs/updating.md"
            )


def _check_stored_values(state: State) -> None:
    plan = state._inner.plan
    refused = "; ".join(refused_values(plan, vars(state)))
    if shared := shared_places(plan, vars(state)):
        others = refused and f". Atomic commands could not keep these values either: {refused}"
        raise ProgramMismatch(
            f"{plan.name} can't become atomic: {next(iter(shared.values()))}, and a change of one would no longer "
            f"reach the other. First deploy a release without atomic=True that stores a key or a copy there{others}; "
            "see docs/updating.md"
        )
    if refused:
        _log.warning(
            "an atomic command fails if it keeps one of these stored values: %s; see docs/updating.md", refused
        )
