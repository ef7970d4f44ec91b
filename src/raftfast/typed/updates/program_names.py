"""Names programs for people, and logs which of them the members run."""

import json
import logging
from typing import NamedTuple

from raftfast.typed.state.program import Program
from raftfast.typed.values.encoding import Tree

from .client_programs import digest_of

_log = logging.getLogger("raftfast.node")


class Programs(NamedTuple):
    """The programs of a cluster by their names, as one node knows them."""

    own: str
    agreed: str | None
    members: dict[str, str]
    """By the name of the member. A member that has not published its program is missing."""
    waits_for: str = ""
    """What the agreement on another program waits for. Empty if all members run the agreed one."""


def name_of(program: Program) -> str:
    """Returns a name such as `v2-3f9c01`: the version of the class, and a digest of its fields and commands.

    Defaults are left out, because the cluster keeps those of earlier programs.
    """
    commands = {verb: _without_defaults(arguments) for verb, arguments in program.commands.items()}
    text = json.dumps([_without_defaults(program.fields), commands, program.earlier], sort_keys=True)
    return f"v{program.version}-{digest_of(text + ' atomic' * program.is_atomic)[:6]}"


def _without_defaults(tree: Tree) -> Tree:
    if isinstance(tree, dict):
        return {name: _without_defaults(field[0]) for name, field in tree.items()}
    return list(map(_without_defaults, tree)) if isinstance(tree, list) else tree


def log_changes(before: Programs | None, now: Programs) -> None:
    """Logs what has changed. `before` is None for the first call of a node."""
    if before is None:
        agreed = "none yet" if now.agreed is None else now.agreed
        _log.info("this node runs the schema %s; the cluster has agreed on %s", now.own, agreed)
    for member, name in now.members.items():
        if name != (now.own if before is None else before.members.get(member, now.own)):
            _log.info("%s runs the schema %s", member, name)
    if before is not None and now.agreed != before.agreed:
        _log.info("the cluster has agreed on the schema %s", now.agreed)
