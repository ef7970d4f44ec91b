"""Finds the attributes of records in which code keeps data that no snapshot has."""

import ast
from collections.abc import Iterable

from raftfast.typed.details.classes import Classes
from raftfast.typed.details.describing import BASES
from raftfast.typed.values.attribute_writes import Way, Write
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.undeclared import ClassCode, code_of


def check_attributes(records: Iterable[RecordShape], classes: Classes) -> None:
    """Raises TypeError for the first such attribute. `classes` are those whose values a snapshot can describe."""
    classed = (each for each in records if not each.adapter.is_dict)
    codes = {each.kind: code_of(each.kind, frozenset(each.adapter.names)) for each in classed}
    links = {name for code in codes.values() for name in code.links}
    for kind, code in codes.items():
        for method, write in code.changes():
            is_link = method.name in links and write.way is Way.ASSIGN and write.name not in write.value.attributes
            if not is_link and _is_dropped(kind, code, write, classes):
                raise TypeError(
                    f"{kind.__name__}.{write.name} is no field, so a restart would lose what "
                    f"`{ast.unparse(write.node):.100}` stores there ({method.function.__code__.co_filename}, line "
                    f"{write.node.lineno}). Make it a field of a supported type, with a default. If it is no data, "
                    f"{mark_for(kind, write.name)}; see docs/reference/state.md#refused-classes"
                )


def mark_for(kind: type, name: str) -> str:
    """Says how to mark an attribute as harmless. A model of pydantic refuses an assignment to a `ClassVar`."""
    return 'put "cache" into its name' if hasattr(kind, "__private_attributes__") else f"declare `{name}: ClassVar`"


def is_lost_unseen(records: Iterable[RecordShape], kind: type, name: str) -> bool:
    """Returns whether the end of an atomic command would drop an attribute of a class, without an error.

    That end can't judge a name with `_`: a reader or a log line may have filled a cache on only one member.
    """
    if not name.startswith("_") or name.startswith("__") or name in getattr(kind, "__private_attributes__", ()):
        return False
    classed = (each for each in records if not each.adapter.is_dict)
    codes = {each.kind: code_of(each.kind, frozenset(each.adapter.names)) for each in classed}
    if kind not in codes or any(name in each.given for each in codes.values()):
        return False
    return codes[kind].is_unmanaged(name)


def is_reset(records: Iterable[RecordShape], name: str) -> bool:
    """Returns whether some records have an attribute of this name, and a restore surely begins it again."""
    classed = [each for each in records if not each.adapter.is_dict]
    kept = {
        name for each in classed for name in (*each.adapter.names, *getattr(each.kind, "__private_attributes__", ()))
    }
    codes = (code_of(each.kind, frozenset(each.adapter.names)) for each in classed)
    return name.startswith("_") and name not in kept and any(code.is_only_begun(name) for code in codes)


def _is_dropped(kind: type, code: ClassCode, write: Write, classes: Classes) -> bool:
    if write.name.startswith("_") and write.name not in getattr(kind, "__private_attributes__", ()):
        return True
    if code.varies(write.name):
        return True
    made = code.made(write.name)
    if made is None or write.way is Way.ASSIGN:
        return False
    return not (issubclass(made, tuple(BASES.values())) or classes.is_single(made) or classes.record_of(made))
