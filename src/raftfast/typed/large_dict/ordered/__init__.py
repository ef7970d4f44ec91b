"""`Index`, an order of the rows of a `LargeDict`. `queries` has what services use.

An index is derived from the rows, and is never stored. It has one *entry* for each row: bytes that sort as the row
does. `parts` and `layout` define them, and `upkeep` follows the commands. `entries` makes them from the texts of rows,
and keeps them in order. It is written twice, and `COMPILED` chooses the twin.
"""

from typing import TYPE_CHECKING

from raftfast.extensions import COMPILED, importing_compiled

__all__ = ["entries"]

if TYPE_CHECKING or not COMPILED:
    import raftfast.typed.large_dict.ordered.entries_py as entries
else:
    with importing_compiled():
        import raftfast.typed.large_dict.ordered.entries_c as entries
