"""`LargeDict`, a dict field whose values rest as their stored text. `mapping` has what services use.

`rows` runs for each command. It is written twice, and `COMPILED` chooses the twin.
"""

from typing import TYPE_CHECKING

from raftfast.extensions import COMPILED, importing_compiled

__all__ = ["rows"]

if TYPE_CHECKING or not COMPILED:
    import raftfast.typed.large_dict.rows_py as rows
else:
    with importing_compiled():
        import raftfast.typed.large_dict.rows_c as rows
