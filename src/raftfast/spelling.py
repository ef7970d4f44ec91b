"""Parses values as people type them in variables, flags and files: `1.5s`, `64MiB`, `yes`, lists.

Each function ignores surrounding blanks and quotes, and a comment at the end of a line. It raises ValueError if it does
not understand the text.
"""

import re
from collections.abc import Mapping

_COMMENT = re.compile(r"(?<!\S)#.*")
_QUOTES = "\"'"
_QUOTED = re.compile(r"""\s*(["'])(.*?)\1\s*(#.*)?""", re.DOTALL)
_QUANTITY = re.compile(r"([0-9_.]+)\s*([a-z]+)")

_TRUE_WORDS = ("1", "true", "t", "yes", "y", "on")
FALSE_WORDS = ("0", "false", "f", "no", "n", "off")

_MILLISECONDS = {
    name: factor
    for factor, names in (
        (1, "ms msec millisecond milliseconds"),
        (1000, "s sec secs second seconds"),
        (60_000, "m min mins minute minutes"),
        (3_600_000, "h hour hours"),
        (86_400_000, "d day days"),
    )
    for name in names.split()
}

# As in valkey.conf, `m` is a million and `mb` is 2**20. Kubernetes writes the latter as `Mi`.
_BYTES = {"b": 1, "byte": 1, "bytes": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("", 1000), ("b", 1024), ("i", 1024), ("ib", 1024))
}


def parse_bool(text: str) -> bool:
    """Parses `1`, `true`, `yes`, `on` and their opposites, in any case."""
    word = _bare(text).lower()
    if word not in _TRUE_WORDS + FALSE_WORDS:
        raise ValueError(text)
    return word in _TRUE_WORDS


def parse_float(text: str) -> float:
    """Parses a number without a unit."""
    return float(_bare(text))


def parse_int(text: str) -> int:
    """Parses a whole number, also in the forms `1_000`, `5.0` and `1e6`."""
    return _whole(parse_float(text))


def parse_duration(text: str, unit: str = "s") -> float:
    """Parses a time such as `1500ms` or `2 min`. The result is in `unit`, and so is a bare number."""
    return _quantity(text, _MILLISECONDS, unit)


def parse_size(text: str, unit: str = "b") -> int:
    """Parses a size such as `64MiB` or `1gb`. The result is in `unit`, rounded down. A bare number is in `unit` too."""
    size = _quantity(text, _BYTES, unit)
    return _whole(size // 1 if _QUANTITY.fullmatch(_bare(text).lower()) else size)


def parse_list(text: str) -> list[str]:
    """Parses one or more entries between commas, semicolons, blanks or line ends. They may be in square brackets."""
    inner = _bare(text)
    if inner.startswith("[") and inner.endswith("]"):
        inner = inner[1:-1]
    entries = re.findall(rf"[^\s,;{_QUOTES}]+", inner)
    if not entries:
        raise ValueError(text)
    return entries


def parse_text(text: str) -> str:
    """Parses a name or a path. Within quotes, blanks and `#` are part of it."""
    quoted = _QUOTED.fullmatch(text)
    return quoted[2] if quoted else re.sub(r"\s#.*", "", text.strip()).strip()


def _bare(text: str) -> str:
    return _COMMENT.sub("", text).strip().strip(_QUOTES)


def _quantity(text: str, factors: Mapping[str, int], unit: str) -> float:
    found = _QUANTITY.fullmatch(_bare(text).lower())
    if found is None:
        return parse_float(text)
    number, given_unit = found.groups()
    if given_unit not in factors:
        raise ValueError(text)
    return float(number) * factors[given_unit] / factors[unit]


def _whole(number: float) -> int:
    if not number.is_integer():
        raise ValueError(number)
    return int(number)
