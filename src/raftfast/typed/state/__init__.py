"""A class whose fields are replicated and whose commands are methods. `state` has what services subclass.

`dispatch` runs for each command. It is written twice, and `COMPILED` chooses the twin.
"""

from typing import TYPE_CHECKING

from raftfast.extensions import COMPILED, importing_compiled

__all__ = ["dispatch"]

if TYPE_CHECKING or not COMPILED:
    import raftfast.typed.state.dispatch_py as dispatch
else:
    with importing_compiled():
        import raftfast.typed.state.dispatch_c as dispatch
