"""Decides what counts as a cache. Libraries have their own classes for that, so names decide.

Each member fills a cache at another time, and no snapshot keeps it. So `state/unstored.py` refuses one that may become
outdated, and `state/caches.py` empties those in the values of a `LargeDict`.
"""

from types import FunctionType

from raftfast.version import since


def is_cached(attribute: object) -> bool:
    """Returns whether a method or property of a class caches its result, in the instance or elsewhere."""
    if type(attribute) is property:
        attribute = attribute.fget
    if type(attribute) is FunctionType:
        return hasattr(attribute, "cache_clear") or hasattr(attribute, "cache_parameters")
    return is_cache_descriptor(attribute)


def is_cache_descriptor(attribute: object, level: int = since.INHERITED_CACHES) -> bool:
    """Returns whether an attribute of a class may keep its result in the instance, as `cached_property` does."""
    kind = type(attribute)
    if level < since.INHERITED_CACHES:
        return "cached" in kind.__name__.lower()
    return hasattr(kind, "__get__") and any(is_cache_name(base.__name__) for base in kind.__mro__)


def is_cache_name(name: str) -> bool:
    """Returns whether the name of an attribute or a class says that it is a cache."""
    return "cache" in name.lower()
