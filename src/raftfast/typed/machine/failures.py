"""Counts and logs the errors that the commands of the user's state raise without declaring them."""

import logging
import os
from collections import Counter
from traceback import extract_tb

from raftfast import errors
from raftfast.typed.state.state import State
from raftfast.typed.values.own_code import has_only_libraries

_PACKAGE = os.path.join(os.path.dirname(errors.__file__), "")

_log = logging.getLogger("raftfast.node")


class CommandFailures:
    """Serves one node."""

    def __init__(self, state: State) -> None:
        self._inner = state._inner
        self.counts = Counter(dict.fromkeys(state._inner.plan.methods, 0))
        """By command, since this process began. A replay of the log counts too."""
        self._seen: set[tuple[str, frozenset[int]]] = set()
        """The commands with the lines of their tracebacks. These are far quicker to find than a place."""
        self._logged: set[tuple[str, str]] = set()

    def note(self, verb: str, error: BaseException) -> None:
        """Logs once for each command and place. The text of the error may quote an argument, so it is left out."""
        plan = self._inner.plan
        if verb not in plan.methods or isinstance(error, getattr(plan.kind, verb).errors.kinds):
            return
        self.counts[verb] += 1
        if (seen := (verb, _lines_of(error))) in self._seen:
            return
        self._seen.add(seen)
        if (verb, place := _place_of(error)) not in self._logged:
            self._logged.add((verb, place))
            why = "because the class is not atomic yet" if plan.is_atomic else "unless the class has atomic=True"
            effect = "It has changed nothing" if self._inner.schema.is_atomic else f"Its earlier changes stay, {why}"
            text = "the command %s.%s has raised %s %s. %s. If the error is intended, declare it with raises="
            _log.warning(text, plan.name, verb, type(error).__name__, place, effect)


def _lines_of(error: BaseException) -> frozenset[int]:
    lines = []
    step = error.__traceback__
    while step is not None:
        lines.append(step.tb_lineno)
        step = step.tb_next
    return frozenset(lines)


def _place_of(error: BaseException) -> str:
    """Names the innermost line of the program. If that is installed as a library is, it names the command's line."""
    steps = [
        each
        for each in extract_tb(error.__traceback__)
        if not (each.filename.startswith((_PACKAGE, "<frozen ")) or each.filename.endswith((".pyx", ".pxi")))
    ]
    if not steps:
        return "when its values were stored"
    step = next((each for each in reversed(steps) if not has_only_libraries(each.filename)), steps[0])
    return f"in {step.filename}, line {step.lineno}"
