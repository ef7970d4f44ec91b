"""The classes of pydantic and of the standard library that are stored as if the program had called `store_as`.

No library is imported here. A hook of the program comes before these.
"""

import ipaddress
import json
import re
import sys
from collections import Counter, OrderedDict
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial
from operator import attrgetter
from types import new_class
from typing import Any, Generic, TypedDict, TypeVar, get_args, get_origin

from .builtin_types import Hook

SECRET = "$secret"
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

MAPPED = "::ffff:"
"""Begins the text of an IPv6 address that stands for an IPv4 address. Python's versions spell the rest differently."""

_T = TypeVar("_T")

_GENERIC_SECRET: Any = new_class(
    "stored",
    (TypedDict, Generic[_T]),  # type: ignore[index]
    exec_body=lambda body: body.update(__annotations__={SECRET: _T}, __module__=__name__),
)

_SECRETS = {"SecretStr": str, "SecretBytes": bytes, "Secret": Any}
_URLS = {"AnyUrl", "Url", "MultiHostUrl", "_BaseMultiHostUrl"}


def hook_for(kind: Any, hint: Any) -> Hook | None:
    """Returns the hook for a class, or None if it has none. `hint` is the class with its arguments."""
    arguments = get_args(hint)
    if kind in _ADDRESSES:
        example = kind(_ADDRESSES[kind])
        encode = _address if example.version == 6 else str
        return Hook(kind, str, encode, kind, (example,), is_lossless=kind is ipaddress.IPv4Address)
    if kind in (OrderedDict, frozendict):
        return Hook(kind, dict[arguments or (str, Any)], dict, kind, is_lossless=True)  # type: ignore[misc]
    if kind is Counter:
        return Hook(kind, dict[*(arguments or (str,)), int], dict, _counter, is_lossless=True)  # type: ignore[misc]
    if kind is re.Pattern and arguments != (bytes,):
        parts = attrgetter("pattern", "flags")
        return Hook(kind, tuple[str, int], parts, lambda pair: re.compile(*pair), (re.compile("a+"),))
    of_pydantic = [base.__name__ for base in kind.__mro__ if base.__module__.startswith(("pydantic.", "pydantic_core"))]
    for name in of_pydantic:
        if name in _SECRETS:
            stored = _stored_secret(kind, arguments[0] if arguments else _SECRETS[name])
            return Hook(kind, stored, lambda value: {SECRET: value.get_secret_value()}, lambda pair: kind(pair[SECRET]))
        if name in _URLS:
            schemes = getattr(getattr(kind, "_constraints", None), "allowed_schemes", None) or ["https"]
            return Hook(kind, str, str, partial(_url, kind), _urls(kind, schemes[0]))
        if name == "NameEmail":
            return Hook(kind, tuple[str, str], lambda value: (value.name, value.email), lambda pair: kind(*pair))
    if hasattr(kind, "__get_pydantic_core_schema__"):
        for base, plain in ((str, str.__str__), (int, int.__int__), (float, float.__float__), (Decimal, Decimal)):
            if issubclass(kind, base):
                return Hook(kind, base, plain, kind)
    return None


def _counter(counts: dict[Any, int]) -> Counter[Any]:
    """Returns what `Counter(counts)` does, which takes several times as long."""
    counter = Counter.__new__(Counter)
    dict.update(counter, counts)
    return counter


def _address(value: Any) -> str:
    """Returns the text of an address, interface or network. It is the same in all versions of Python."""
    text = str(value)
    if not text.startswith(MAPPED):
        return text
    high, low = divmod(int(getattr(value, "network_address", value)), 1 << 16)
    if high >> 16 != 0xFFFF:
        return text
    scope_and_prefix = re.sub("^[^%/]*", "", text)
    return f"{MAPPED}{high & 0xFFFF:x}:{low:x}{scope_and_prefix}"


def _url(kind: Any, text: str) -> Any:
    """Returns a URL. It keeps an empty path, which only `url_preserve_empty_path` of pydantic 2.12 can have made."""
    url = kind(text)
    if str(url) == text:
        return url
    return _keeping_empty_paths(kind)(text)


@cache
def _keeping_empty_paths(kind: Any) -> Any:
    if kind.__module__.startswith("pydantic_core"):
        return partial(kind, preserve_empty_path=True)
    return sys.modules["pydantic"].TypeAdapter(kind, config={"url_preserve_empty_path": True}).validate_python


def _urls(kind: Any, scheme: str) -> tuple[Any, ...]:
    """Returns an example for the simulator, if the class accepts it."""
    with suppress(ValueError, TypeError):
        return (kind(f"{scheme}://example.com/a"),)
    return ()


def _stored_secret(kind: Any, inner: Any) -> Any:
    """Returns the `TypedDict` in which a secret is stored.

    Release 0.4 takes the value of a subclass of `Secret[date]` for `Any`. An inherited key keeps that stored form.
    """
    bases = (base for each in kind.__mro__ for base in vars(each).get("__orig_bases__", ()))
    real = next((get_args(base)[0] for base in bases if getattr(get_origin(base), "__name__", "") == "Secret"), _T)
    if inner is not Any or isinstance(real, TypeVar):
        return TypedDict("stored", {"$secret": inner})  # type: ignore[operator]
    return new_class("stored", (_GENERIC_SECRET[real],))


def masked(stored: Any) -> Any:
    """Returns parsed JSON with stars in place of each secret."""
    if isinstance(stored, dict):
        return _MASK if stored.keys() == {SECRET} else {key: masked(each) for key, each in stored.items()}
    return [masked(each) for each in stored] if isinstance(stored, list) else stored


def may_have_secret(text: str) -> bool:
    """Returns False if `masked` would change nothing in the value of this JSON."""
    return SECRET in text


def masked_command(command: str) -> str:
    """Does what `masked` does for the text of a command: its name, a space, and its arguments as JSON."""
    verb, _, arguments = command.partition(" ")
    if not may_have_secret(arguments):
        return command
    try:
        return f"{verb} {json.dumps(masked(json.loads(arguments)), ensure_ascii=False, separators=(',', ':'))}"
    except ValueError, RecursionError:
        return f"{verb} {_MASK}"
