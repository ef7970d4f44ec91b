"""Counts and logs the errors that the commands of the user's state raise without declaring them."""

import logging
from collections import Counter
from traceback import walk_tb

from raftfast.typed.state.state import State
from raftfast.typed.values.own_code import is_library

_log = logging.getLogger("raftfast.node")


class CommandFailures:
    """Serves one node."""

    def __init__(self, state: State) -> None:
        self._inner = state._inner
        self.counts = Counter(dict.fromkeys(state._inner.plan.methods, 0))
        """By command, since this process began. A replay of the log counts too."""
        self._logged: set[tuple[str, str]] = set()

    def note(self, verb: str, error: BaseException) -> None:
        """Logs once for each command and place. The text of the error may quote an argument, so it is left out."""
        plan = self._inner.plan
        if verb not in plan.methods or isinstance(error, getattr(plan.kind, verb).errors.kinds):
            return
        self.counts[verb] += 1
        place = "when its values were stored"
        for frame, line in walk_tb(error.__traceback__):
            if not is_library(frame.f_globals.get("__name__"), plan.kind):
                place = f"in {frame.f_code.co_filename}, line {line}"
        if (verb, place) not in self._logged:
            self._logged.add((verb, place))
            kept = "Its earlier changes stay, unless the class has atomic=True"
            effect = "It has changed nothing" if self._inner.schema.is_atomic else kept
            text = "the command %s.%s has raised %s %s. %s. If the error is intended, declare it with raises="
            _log.warning(text, plan.name, verb, type(error).__name__, place, effect)
