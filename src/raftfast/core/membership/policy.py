"""Decides who may join, and which changes a leader proposes: failed members, failovers, voters, members to forget.

These are pure functions. Other code decides whether and when an entry is appended (PROTOCOL 8 and 10). The steps of a
replacement are not remembered. The next step follows from who votes, who is silent and who has caught up, so a new
leader continues where the previous one stopped.
"""

from collections.abc import Iterable, Mapping, Set
from typing import NamedTuple

from raftfast.core.metadata.entries import AddVoter, DelVoter, Entry, NodeFail, NodeJoin, NodeRecover
from raftfast.core.metadata.members import ClusterMember
from raftfast.hot import nodesconf


def refusal_of_join(join: NodeJoin, live_voters: Iterable[ClusterMember], replace_after: float) -> str:
    """Returns why a node may not join a cluster, or an empty text if it may.

    The leader asks before it appends a NODE_JOIN, whoever has proposed it. A founder asks for each process of the new
    cluster. A node that begins alone has joined nobody, so only those that join it later are checked. `live_voters` are
    the voters that were heard within `replace_after`.

    Two live processes under one name are a mistake in the deployment, and the first one stays (PROTOCOL 8.2).
    """
    name = nodesconf.parse_address(join.address).name
    for voter in live_voters if name else ():
        if voter.name == name:
            why = f"{name} has come back without its data directory, or two processes have that name"
            return f"{why}: {join.node_id} will be added once {voter.id} has been silent for {replace_after:g} s"
    return ""


class LeaderView(NamedTuple):
    """A leader's view of the cluster.

    - `silent_for` has the seconds since each other member was last heard.
    - `caught_up` are the learners that may become voters.
    - `unreached` are nodes that this leader has invited, and that have not answered for so long that they never will.
    - `kept` are the voters that may have the only right state during an edit. Only an operator removes them.
    """

    node_id: str
    nodes: Mapping[str, ClusterMember]
    voters: Set[str]
    silent_for: Mapping[str, float]
    caught_up: Set[str]
    unreached: Set[str] = frozenset()
    kept: Set[str] = frozenset()


def failure_entries(view: LeaderView, live: Set[str], node_timeout: float) -> Iterable[Entry]:
    """Yields NODE_FAIL for members that have been silent for T, and NODE_RECOVER for failed ones that answer.

    `live` are the members that have answered this leader within T. A new leader has not heard from anyone yet, so a
    short silence alone does not prove that a member is alive.
    """
    for node_id, node in sorted(view.nodes.items()):
        is_other = node_id != view.node_id
        if is_other and node_id not in view.silent_for:
            continue
        if node.failed and (node_id in live or not is_other):
            yield NodeRecover(node_id)
        elif is_other and not node.failed and view.silent_for[node_id] > node_timeout:
            yield NodeFail(node_id)


def failovers(
    view: LeaderView,
    live: Set[str],
    heard: Mapping[str, int],
    known: Mapping[str, int],
    servers: Set[str] = frozenset(),
) -> Iterable[tuple[ClusterMember, ClusterMember]]:
    """Yields (replica, primary) for each failed primary that a replica should replace.

    `heard` has the replication offsets that members themselves told this leader; `known` has the last known offset of
    every member. No replica takes over until all of them were heard, because the missing one may have more data.
    One of the Valkey `servers` may have keys at offset 0. PROTOCOL 10 has the other rules.
    """
    able: dict[str, list[ClusterMember]] = {
        primary_id: []
        for primary_id, primary in sorted(view.nodes.items())
        if primary.is_primary and primary.failed and primary_id not in live and primary_id != view.node_id
    }
    for _, node in sorted(view.nodes.items()) if able else ():
        if node.primary_id in able and not (node.failed or node.nofailover):
            able[node.primary_id].append(node)
    for primary_id, replicas in able.items():
        if all(node.id in heard for node in replicas):
            best = max(replicas, key=lambda node: (heard[node.id], -_priority(node)), default=None)
            was_empty = known.get(primary_id) == 0 and primary_id not in servers
            if best is not None and (heard[best.id] or was_empty):
                yield best, view.nodes[primary_id]


def _priority(node: ClusterMember) -> int:
    """Returns a Valkey server's `cluster-replica-priority`. Of replicas with equal offsets, the lowest takes over."""
    text = node.address.aux.get("replica-priority", "")
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 10 else 0


def _declines_vote(node: ClusterMember) -> bool:
    """Returns whether a Valkey server has `cluster-voter no`."""
    return node.address.aux.get("voter") == "no"


def voter_entry(view: LeaderView, max_voters: int, replace_after: float) -> AddVoter | DelVoter | None:
    """Returns the next voter change that is wanted, or None. Only one is made at a time.

    A caught-up learner becomes a voter if there are fewer than `max_voters`, unless a voter has its place. Learners for
    a place that has just lost its voter come first.

    A voter that was silent for `replace_after` is removed once a caught-up learner has the same place. If neither node
    has a name, the learner may have any place. PROTOCOL 8 and 8.2 have the order of the steps, and why the removal
    comes first. If an operator has added the new voter first, the silent one is removed.

    A server with `cluster-voter no` is not promoted, and loses its vote once no other change is wanted.
    """
    if not view.voters:
        return None
    unwilling = {node_id for node_id, node in view.nodes.items() if _declines_vote(node)}
    change = _promotion_or_replacement(view._replace(caught_up=view.caught_up - unwilling), max_voters, replace_after)
    if change is None and (leaving := (unwilling & view.voters) - {view.node_id}):
        return DelVoter(min(leaving))
    return change


def _promotion_or_replacement(view: LeaderView, max_voters: int, replace_after: float) -> AddVoter | DelVoter | None:
    nodes = view.nodes
    silent = {voter for voter in view.voters - view.kept if view.silent_for.get(voter, 0.0) > replace_after}
    if not silent and len(view.voters) >= max_voters:
        return None
    places = {voter: nodes[voter].place if voter in nodes else "" for voter in view.voters}
    heard = {places[voter] for voter in view.voters - silent} - {""}
    for voter in sorted(silent):
        if places[voter] in heard:
            return DelVoter(voter)
    spared = {voter for voter in silent if voter in nodes and not nodes[voter].name}
    vacant = {nodes[node_id].place for node_id in nodes.keys() - view.voters - view.caught_up}
    to_demote = None
    for learner in sorted(view.caught_up - view.voters, key=lambda each: (nodes[each].place not in vacant, each)):
        place = nodes[learner].place
        holders = {voter for voter in view.voters if place and places[voter] == place}
        if not (holders or nodes[learner].name):
            holders = spared
        if not holders and len(view.voters) < max_voters:
            return AddVoter(learner)
        to_demote = to_demote or min(holders & silent, default=None)
    return None if to_demote is None else DelVoter(to_demote)


def nodes_to_forget(view: LeaderView, max_voters: int, replace_after: float) -> Iterable[str]:
    """Yields the ids of non-voters that should be forgotten.

    These are nodes that were invited but never reached; failed nodes whose place has another voter, or another node if
    there can be no more voters; and further processes under the name of a voter.
    """
    silent = {node_id for node_id, seconds in view.silent_for.items() if seconds > replace_after}
    candidates = [
        (node_id, node)
        for node_id, node in sorted(view.nodes.items())
        if (node_id in view.unreached or node.failed or node.name) and not (node.voter or node_id in view.voters)
    ]
    if not candidates:
        return
    places = {
        node_id: node.place
        for node_id, node in view.nodes.items()
        if node.place and not node.failed and node_id not in silent  # a new leader has not heard from anyone yet
    }
    voting = {place for node_id, place in places.items() if node_id in view.voters}
    occupied = set(places.values()) if len(view.voters) >= max_voters else voting
    for node_id, node in candidates:
        is_replaced = node.place in (occupied if node.failed else voting if node.name else ())
        if node_id in view.unreached or is_replaced:
            yield node_id
