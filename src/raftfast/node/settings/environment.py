"""Reads a node's arguments from environment variables: `RAFTFAST_PEERS` for `peers`, and so on.

The names and types come from `NodeOptions` and `Config`. Each variable is used, refused, or named in a warning.
"""

import logging
import os
import re
from collections.abc import Callable, Collection, Iterable
from difflib import get_close_matches
from typing import Any, get_args, get_type_hints

from raftfast.config import Config
from raftfast.errors import ConfigError
from raftfast.spelling import parse_bool, parse_duration, parse_float, parse_int, parse_list, parse_size, parse_text

from .arguments import NodeOptions

SETTINGS = tuple(get_type_hints(Config))
"""The names of the fields of `Config`."""

_PREFIX = "RAFTFAST_"
_READ_ELSEWHERE = re.compile(r"(no_extensions|skip|replay|cflags|pure_tests|sim_\w+|\w+_seeds)=.*|seed=\d+")
"""Variables of other parts of raftfast, of its build and of its tests."""
_OF_SERVICE = re.compile(r"_SERVICE_(HOST|PORT)|_PORT_\d+_(TCP|UDP|SCTP)")
_SERVICE_ADDRESS = re.compile(r"(tcp|udp|sctp)://([0-9.]+|\[[0-9a-f:.]+\]):\d+")
_SIZES = ("_bytes", "_frame", "_buffer")

_log = logging.getLogger("raftfast.node")


def _parser_of(name: str, hint: Any) -> tuple[Callable[[str], Any], str] | None:
    """Returns how to parse an argument, and how errors describe its type. Returns None if it can't be a text."""
    types = (hint, *get_args(hint))
    if Iterable[str] in types:
        return parse_list, "a comma-separated list"
    if bool in types:
        return parse_bool, "1 or 0"
    if int in types:
        return (parse_size, "a size such as 65536 or 64MiB") if name.endswith(_SIZES) else (parse_int, "a whole number")
    if float in types:
        return (parse_float, "a number") if name.endswith("_factor") else (parse_duration, "a time such as 1.5s")
    return (str, "a text") if str in types else None


_HINTS = {"dir": str, **get_type_hints(NodeOptions), **get_type_hints(Config)}
_PARSERS = {name: parser for name, hint in _HINTS.items() if (parser := _parser_of(name, hint))}


def parse_setting(name: str, text: str, source: str) -> Any:
    """Returns the value of an argument of `Node` or a field of `Config`. Raises ConfigError that names `source`."""
    parse, expected = _PARSERS[name]
    try:
        if text:
            return parse(text)
    except ValueError:
        pass
    raise ConfigError(f"{source} must be {expected}, not {text!r}")


def variables() -> dict[str, str]:
    """Returns the user's `RAFTFAST_` variables, by their names in lower case and without the prefix.

    Raises ConfigError if two spellings of a name have different values.
    """
    found: dict[str, str] = {}
    for variable, text in os.environ.items():
        if variable.upper().startswith(_PREFIX) and not _is_service_link(variable, text):
            name = variable[len(_PREFIX) :].lower()
            value = _meant(name, text)
            if found.setdefault(name, value) != value:
                raise ConfigError(f"{_variable(name)} is set twice, in upper and lower case, with different values")
    return found


def _meant(name: str, text: str) -> str:
    """Returns a text without the blanks, quotes and comment that a file of variables may have left in it.

    A path that exists as it is written stays, because it may hold the node's data. A secret stays too.
    """
    if name == "secret" or name not in _PARSERS or _PARSERS[name][0] is not str:
        return text
    if os.path.lexists(text) or ("#" in os.path.dirname(text) and os.path.isdir(os.path.dirname(text))):
        return text
    return parse_text(text).lower() if name == "mode" else parse_text(text)


def _is_service_link(variable: str, text: str) -> bool:
    """Returns whether Kubernetes has set this variable: `RAFTFAST_BUS_PORT=tcp://…` for a Service `raftfast-bus`."""
    return bool(_OF_SERVICE.search(variable) or (variable.endswith("_PORT") and _SERVICE_ADDRESS.fullmatch(text)))


def _variable(name: str) -> str:
    return _PREFIX + name.upper()


def check_names(used: Collection[str], reader: str) -> None:
    """Logs a warning for each variable that `reader`, a command or a function, does not use.

    Raises ConfigError for a name that looks like a typo: a node without its `peers` would form a cluster of its own.
    """
    for name, text in variables().items():
        if name in used or _READ_ELSEWHERE.fullmatch(f"{name}={text}"):
            continue
        if name not in _PARSERS and (meant := get_close_matches(name, used, 1, 0.8)):
            raise ConfigError(f"{_variable(name)} is not a setting: did you mean {_variable(meant[0])}?")
        _log.warning("%s is ignored: it is not a setting of %s", _variable(name), reader)


def arguments_in_environment(names: Collection[str]) -> dict[str, Any]:
    """Returns the values that the environment has for these arguments or settings. Raises ConfigError."""
    texts = {name: text for name, text in variables().items() if name in names and name in _PARSERS}
    return {name: parse_setting(name, text, _variable(name)) for name, text in texts.items()}


def with_environment(directory: str | os.PathLike[str] | None, options: NodeOptions) -> dict[str, Any]:
    """Returns the given arguments of a node, with missing ones taken from the environment. Raises ConfigError."""
    check_names(_PARSERS, "Node.from_env()")
    found = arguments_in_environment(_PARSERS)
    settings = {name: found.pop(name) for name in SETTINGS if name in found}
    folder = found.pop("dir", None)
    if directory is None and folder is None and options.get("mode", found.get("mode")) != "client":
        raise ConfigError(f"{_PREFIX}DIR is not set: set it to the node's data directory")
    if directory is None and folder is not None and folder != parse_text(folder):
        _log.warning("%sDIR is taken as it is written, with its blanks, quotes or #: %r", _PREFIX, folder)
    config = options.get("config")
    if config is None:
        config = Config(**settings)
    for name, value in settings.items():
        if getattr(config, name, value) != value:
            _log.warning("%s is ignored: the program passes config= to from_env()", _variable(name))
    return {**found, **options, "config": config, "directory": folder if directory is None else directory}
