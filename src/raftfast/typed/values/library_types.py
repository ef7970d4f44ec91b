"""The classes of pydantic and of the standard library that are stored as if the program had called `store_as`.

No library is imported here. A hook of the program comes before these.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections import Counter, OrderedDict
from contextlib import suppress
from decimal import Decimal
from typing import Any, TypedDict, get_args

from .builtin_types import Hook

__all__ = ["hook_for", "masked", "masked_command"]

_SECRET = "$secret"
"""The only key of a stored secret. It lets tools without the program's classes mask the value."""

_MASK = "**********"

_ADDRESSES = {
    ipaddress.IPv4Address: "192.0.2.1",
    ipaddress.IPv4Interface: "192.0.2.1/24",
    ipaddress.IPv4Network: "192.0.2.0/24",
    ipaddress.IPv6Address: "2001:db8::1",
    ipaddress.IPv6Interface: "2001:db8::1/64",
    ipaddress.IPv6Network: "2001:db8::/32",
}

_SECRETS = {"SecretStr": str, "SecretBytes": bytes, "Secret": Any}
_URLS = {"AnyUrl", "Url", "MultiHostUrl", "_BaseMultiHostUrl"}


def hook_for(kind: Any, hint: Any) -> Hook | None:
    """Returns the hook for a class, or None if it has none. `hint` is the class with its arguments."""
    arguments = get_args(hint)
    if kind in _ADDRESSES:
        return Hook(kind, str, str, kind, (kind(_ADDRESSES[kind]),))
    if kind is OrderedDict:
        return Hook(kind, dict[arguments or (str, Any)], dict, kind)  # type: ignore[misc]
    if kind is Counter:
        return Hook(kind, dict[*(arguments or (str,)), int], dict, kind)  # type: ignore[misc]
    if kind is re.Pattern and arguments != (bytes,):
        return Hook(kind, tuple[str, int], _pattern, lambda pair: re.compile(*pair), (re.compile("a+"),))
    of_pydantic = [base.__name__ for base in kind.__mro__ if base.__module__.startswith(("pydantic.", "pydantic_core"))]
    for name in of_pydantic:
        if name in _SECRETS:
            return _secret(kind, arguments[0] if arguments else _SECRETS[name])
        if name in _URLS:
            schemes = getattr(getattr(kind, "_constraints", None), "allowed_schemes", None) or ["https"]
            return Hook(kind, str, str, kind, _urls(kind, schemes[0]))
        if name == "NameEmail":
            return Hook(kind, tuple[str, str], lambda value: (value.name, value.email), lambda pair: kind(*pair))
    if hasattr(kind, "__get_pydantic_core_schema__"):
        for base, plain in ((str, str.__str__), (int, int.__int__), (float, float.__float__), (Decimal, Decimal)):
            if issubclass(kind, base):
                return Hook(kind, base, plain, kind)
    return None


def _urls(kind: Any, scheme: str) -> tuple[Any, ...]:
    """Returns an example for the simulator, if the class accepts it."""
    with suppress(ValueError, TypeError):
        return (kind(f"{scheme}://example.com/a"),)
    return ()


def _pattern(pattern: re.Pattern[str]) -> tuple[str, int]:
    return pattern.pattern, pattern.flags


def _secret(kind: Any, inner: Any) -> Hook:
    stored = TypedDict("stored", {"$secret": inner})
    return Hook(kind, stored, lambda value: {_SECRET: value.get_secret_value()}, lambda pair: kind(pair[_SECRET]))


def masked(stored: Any) -> Any:
    """Returns parsed JSON with stars in place of each secret."""
    if isinstance(stored, dict):
        return _MASK if stored.keys() == {_SECRET} else {key: masked(each) for key, each in stored.items()}
    return [masked(each) for each in stored] if isinstance(stored, list) else stored


def masked_command(command: str) -> str:
    """Does so for the text of a command: its name, a space, and its arguments as JSON."""
    verb, _, arguments = command.partition(" ")
    if _SECRET not in arguments:
        return command
    try:
        return f"{verb} {json.dumps(masked(json.loads(arguments)), ensure_ascii=False, separators=(',', ':'))}"
    except (ValueError, RecursionError):
        return f"{verb} {_MASK}"
