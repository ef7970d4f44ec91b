"""Logs a command of the user's state that does not end. It blocks the event loop, so a thread must do that."""

import logging
import threading
from contextvars import Context
from weakref import ref

from raftfast.runtime.facts import NodeFacts
from raftfast.typed.state.state import State

from .router import SKIP

_INTERVAL = 2.0
_INTERVALS = 5
"""For how many intervals a command may run. They are counted, because a clock also runs in a suspended process."""

_log = logging.getLogger("raftfast.node")


def watch_commands(state: State, facts: NodeFacts) -> None:
    """Watches the state's commands until the node begins to end. The thread only reads what they note anyway."""
    ended = threading.Event()
    thread = threading.Thread(target=_watch, args=(ref(state), ended), name="raftfast-watchdog", daemon=True)
    try:
        Context().run(thread.start)  # it must not keep the context of a request
    except RuntimeError as error:
        _log.warning("a command that never ends will not be logged: %s", error)
        return

    def end(_: object) -> None:
        ended.set()
        thread.join(1.0)

    facts.closing.add_done_callback(end)


def _running_command(state: State | None) -> tuple[int, str] | None:
    """Returns the number and the name of the command that is being applied."""
    if state is None or not state._inner.applying:
        return None
    return state._inner.index, state._inner.verb.decode(errors="replace")


def _watch(state: ref[State], ended: threading.Event) -> None:
    last, intervals, is_over = None, 0, False
    while not is_over:
        is_over = ended.wait(_INTERVAL) or state() is None
        running = _running_command(state())
        if last is None or running != last:
            if last is not None and intervals >= _INTERVALS:
                _log.warning("command %d (%s) has ended. If this node goes on, do not skip it", *last)
            last, intervals = running, 0
        elif (intervals := intervals + 1) == _INTERVALS:
            way = f"if it ends on no member, kill all of them, and start them with {SKIP}={last[0]}"
            _log.critical("command %d (%s) has blocked this node for %g s; %s", *last, _INTERVALS * _INTERVAL, way)
