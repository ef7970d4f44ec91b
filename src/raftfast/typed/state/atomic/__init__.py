"""Runs the commands of an atomic `State`, which change everything or nothing.

Nothing is ever undone. A command gets a stand-in for `self`, with a copy of each mutable field that it uses, and a
draft of each `LargeDict`. Its end first writes all texts, which may fail, and then publishes them, which can't. So
readers, indexes and the order of keys need no repair.

`steps` runs for each command. It is written twice, and `COMPILED` chooses the twin.
"""

from typing import TYPE_CHECKING

from raftfast.extensions import COMPILED, importing_compiled

__all__ = ["steps"]

if TYPE_CHECKING or not COMPILED:
    import raftfast.typed.state.atomic.steps_py as steps
else:
    with importing_compiled():
        import raftfast.typed.state.atomic.steps_c as steps
