"""The tables in which a cluster keeps the programs of its members, and the one that it has agreed on."""

from .containers.tables.tables import Item, Tables
from .state.program import Program, lacked_names

VERSIONS = "versions"
"""The table with the program that each member has published."""

PROGRAM = "program"
AGREED = "agreed"
"""The table and the key with the program that the cluster has agreed on."""

CODE = "code"
"""The table with the code in force."""


def agreed_in(table: dict[str, Item]) -> Program | None:
    return Program.parsed(table[AGREED].text) if AGREED in table else None


def published_in(row: Item) -> Program | None:
    """Returns the program in a row of VERSIONS, or None if it has none."""
    return Program.parsed(text) if (text := _program_text(row)) else None


def _program_text(row: Item) -> str:
    """Checksums may precede it, and a row of raftfast 0.1 has only those."""
    text = row.text.rpartition(" ")[2]
    return text if text.startswith("{") else ""


def lacked_fields(tables: Tables) -> dict[str, frozenset[str]]:
    """Returns the names of the agreed fields that each member's published program does not store, by its id."""
    agreed = tables.table(PROGRAM).get(AGREED)
    texts = ((node_id, _program_text(row)) for node_id, row in tables.table(VERSIONS).items())
    return {node_id: lacked_names(agreed.text, text) for node_id, text in texts if agreed and text}
