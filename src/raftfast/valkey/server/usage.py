"""Converts the usage line of a command, such as `key value [NX|XX]`, into the arguments for COMMAND DOCS.

In a usage line, words in capitals are literal, `[...]` is optional, `|` separates alternatives, `x [x ...]` can be
repeated, and round brackets form a group.
"""

import re
from dataclasses import dataclass, replace

from raftfast.valkey.resp.replies import Members, StatusReply, Value

_MORE = "..."


@dataclass(frozen=True, slots=True)
class _Argument:
    """A single word or a group of `parts`. With `oneof`, the parts are alternatives."""

    name: str = ""
    token: str = ""
    parts: tuple[_Argument, ...] = ()
    oneof: bool = False
    optional: bool = False
    multiple: bool = False

    def shown(self) -> Value:
        """Returns the argument in the format of COMMAND DOCS."""
        kind = "oneof" if self.oneof else "block" if self.parts else "string" if self.name else "pure-token"
        found: dict[str, Value] = {"name": self.name or (self.token or kind).lower(), "type": kind}
        if self.token:
            found["token"] = self.token
        if flags := [StatusReply(flag.encode()) for flag in ("optional", "multiple") if getattr(self, flag)]:
            found["flags"] = Members(flags)
        if self.parts:
            found["arguments"] = [part.shown() for part in self.parts]
        return found


def arguments_of(usage: str) -> Value:
    """Returns the value of `arguments` in COMMAND DOCS for a usage line."""
    (found,) = _read(_words(usage), "")
    return [each.shown() for each in found]


def _words(usage: str) -> list[str]:
    return re.findall(r"[\[\]()]|[^\s\[\]()]+", usage)[::-1]


def _read(words: list[str], end: str) -> list[list[_Argument]]:
    """Parses the words up to `end` and returns a list of arguments for each alternative.

    `words` is in reverse order, and the parsed words are removed from it.
    """
    found: list[list[_Argument]] = [[]]
    while words and (word := words.pop()) != end:
        if word == "(":
            found[-1].append(_combined(_read(words, ")")))
        elif word == "[":
            _add_optional(found[-1], _read(words, "]"))
        elif not end:  # outside brackets, alternatives are single words
            found[-1].append(_combined([[_word(each)] for each in word.split("|")]))
        else:
            first, *others = word.split("|")
            found[-1] += [_word(first)] if first else []
            found += [[_word(each)] if each else [] for each in others]
    return found


def _word(word: str) -> _Argument:
    return _Argument(name=word) if any(map(str.islower, word)) or word == _MORE else _Argument(token=word)


def _combined(alternatives: list[list[_Argument]]) -> _Argument:
    parts = tuple(map(_joined, alternatives))
    return parts[0] if len(parts) == 1 else _Argument(parts=parts, oneof=True)


def _joined(parts: list[_Argument]) -> _Argument:
    """Combines consecutive parts into one argument. A word in capitals becomes the token of what follows."""
    if len(parts) == 1:
        return parts[0]
    first, *others = parts
    if first.token and not first.name and not first.parts:
        one = _joined(others)
        return replace(one if not one.token and not one.optional else _Argument(parts=(one,)), token=first.token)
    return _Argument(parts=tuple(parts))


def _add_optional(before: list[_Argument], alternatives: list[list[_Argument]]) -> None:
    """Adds an optional argument to `before`. If it only repeats the previous arguments, marks these as repeatable."""
    repeated = alternatives[0][:-1]
    if alternatives[0][-1].name != _MORE:
        before.append(replace(_combined(alternatives), optional=True))
    elif before[-len(repeated) :] == repeated:
        before[-len(repeated) :] = [replace(_joined(repeated), multiple=True)]
    else:
        before.append(replace(_joined(repeated), optional=True, multiple=True))
