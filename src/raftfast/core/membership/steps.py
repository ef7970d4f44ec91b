"""Says how a node responds to an event in each of its phases (PROTOCOL 8).

`lifecycle` carries out the steps that change the phase, `meeting` the others.
"""

from __future__ import annotations

from enum import Enum, auto

from raftfast.core.phase import Phase

__all__ = ["Reaction", "Trigger", "reaction_to"]


class Trigger(Enum):
    """An event to which nodes in different phases respond differently.

    A founding, CLUSTER RESET and a node's first command change its phase too. They need no table.

    - `MEET`, `ADD_ME` and `WELCOME` are messages of a node that asks for one common cluster.
    - `NAMED`: the applied state names this node.
    - `FORGET`: this node has applied its own NODE_FORGET.
    - `REMOVED`: a member says that this node was forgotten.
    - `SILENCE`: no leader was heard for 4T, or longer if a joiner has a snapshot. A node stays if its log names it, and
      a member leaves only if it finds that it was forgotten.
    """

    MEET = auto()
    ADD_ME = auto()
    WELCOME = auto()
    NAMED = auto()
    FORGET = auto()
    REMOVED = auto()
    SILENCE = auto()


class Reaction(Enum):
    """The response of a node to an event. If it changes the phase, the new phase is in brackets.

    - `WAIT`: keep the message until the node belongs to a cluster.
    - `INVITE`: add the other node to this one's cluster.
    - `REFUSE`: tell the other node that the two cannot share a cluster.
    - `STEP_DOWN`: give up the own cluster in order to join the other one (`JOINING`).
    - `BELONG`: become a member (`MEMBER`).
    - `START_OVER`: begin with an empty log under a new id (`FREE` with `peers`, otherwise `ALONE`).
    - `LEAVE`: stop taking part (`FORGOTTEN`). With `peers` the node ends.
    """

    NOTHING = auto()
    WAIT = auto()
    INVITE = auto()
    REFUSE = auto()
    STEP_DOWN = auto()
    BELONG = auto()
    START_OVER = auto()
    LEAVE = auto()


def reaction_to(trigger: Trigger, phase: Phase) -> Reaction:
    """Returns what a node does at an event. `lifecycle` and `meeting` check what else the step depends on."""
    return _TABLE[trigger][phase]


def _row(*, outside: Reaction, alone: Reaction, member: Reaction, forgotten: Reaction) -> dict[Phase, Reaction]:
    """Returns a row of the table. Free, founding and joining nodes do the same."""
    return {phase: outside for phase in Phase if phase.is_outside} | {
        Phase.ALONE: alone,
        Phase.MEMBER: member,
        Phase.FORGOTTEN: forgotten,
    }


_TABLE = {
    Trigger.MEET: _row(
        outside=Reaction.WAIT, alone=Reaction.STEP_DOWN, member=Reaction.INVITE, forgotten=Reaction.REFUSE
    ),
    Trigger.ADD_ME: _row(
        outside=Reaction.WAIT, alone=Reaction.INVITE, member=Reaction.INVITE, forgotten=Reaction.REFUSE
    ),
    Trigger.WELCOME: _row(
        outside=Reaction.NOTHING, alone=Reaction.STEP_DOWN, member=Reaction.REFUSE, forgotten=Reaction.REFUSE
    ),
    Trigger.NAMED: _row(
        outside=Reaction.BELONG, alone=Reaction.NOTHING, member=Reaction.NOTHING, forgotten=Reaction.NOTHING
    ),
    Trigger.FORGET: _row(
        outside=Reaction.NOTHING, alone=Reaction.LEAVE, member=Reaction.LEAVE, forgotten=Reaction.NOTHING
    ),
    Trigger.REMOVED: _row(
        outside=Reaction.START_OVER, alone=Reaction.LEAVE, member=Reaction.LEAVE, forgotten=Reaction.NOTHING
    ),
    Trigger.SILENCE: _row(
        outside=Reaction.START_OVER, alone=Reaction.NOTHING, member=Reaction.LEAVE, forgotten=Reaction.NOTHING
    ),
}
