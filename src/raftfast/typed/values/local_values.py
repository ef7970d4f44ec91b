"""The functions and objects that give each process another value: clocks, chance, counters and the environment."""

import inspect
import itertools
import os
import random
from datetime import date

_LOCAL = {
    "time": "time time_ns monotonic monotonic_ns perf_counter perf_counter_ns clock_gettime clock_gettime_ns "
    "process_time process_time_ns thread_time thread_time_ns",
    "uuid": "uuid1 uuid4 uuid6 uuid7",
    "builtins": "hash",
    "posix": "urandom getpid getppid uname",
    "os": "getenv",
    "_socket": "gethostname",
    "platform": "node",
    "random": "SystemRandom",
    "secrets": "token_bytes token_hex token_urlsafe randbelow",
    "django.utils.timezone": "now",
    "django.utils.crypto": "get_random_string",
    "arrow.api": "now utcnow",
    "pendulum": "now today tomorrow yesterday",
}
"""Names by module, so that no library has to be imported."""

VARYING_NAMES = frozenset({"now", "utcnow"}.union(*(_LOCAL[each].split() for each in ("time", "uuid", "secrets"))))
"""The names of the functions that give another value at each call, for a reader that has only source."""

_NEEDED_ARGUMENTS = {
    ("time", "strftime"): 2,
    ("time", "localtime"): 1,
    ("time", "gmtime"): 1,
    ("time", "ctime"): 1,
    ("time", "asctime"): 1,
    ("random", "Random"): 1,
    ("uuid", "uuid8"): 3,
    ("django.utils.timezone", "localtime"): 1,
    ("django.utils.timezone", "localdate"): 1,
    ("bson.objectid", "ObjectId"): 1,
}
"""With fewer arguments than these, a call asks the clock or chance."""


def _name_of(value: object) -> tuple[str, str]:
    if not (inspect.isroutine(value) or isinstance(value, type)):
        return "", ""
    return getattr(value, "__module__", None) or "", getattr(value, "__name__", "")


def is_chance(value: object) -> bool:
    """Returns whether a value is a function of the module `random`, whose results follow from its last seed."""
    return inspect.isroutine(value) and type(getattr(value, "__self__", None)) is random.Random


def is_local(value: object) -> bool:
    """Returns whether any use of a value gives each process another result."""
    module, name = _name_of(value)
    owner = getattr(value, "__self__", None) if name else None
    if issubclass(type(owner), type) and issubclass(owner, date):  # type: ignore[arg-type]
        return name in ("now", "utcnow", "today")
    return value is os.environ or type(owner) is random.SystemRandom or name in _LOCAL.get(module, "").split()


def is_counter(value: object) -> bool:
    """Returns whether each use of an object gives its next value. A restart begins it again."""
    return type(value) in (itertools.count, itertools.cycle)


def may_be_local(function: object) -> bool:
    """Returns whether a call of a built-in function may give each process another result, whatever its arguments."""
    if isinstance(getattr(function, "__self__", None), random.Random):
        return _name_of(function)[1] in ("random", "getrandbits")
    return function is not hash and (is_local(function) or is_local_call(function, 0))


def is_local_call(function: object, argument_count: int) -> bool:
    """Returns whether a call lacks the argument that would take the place of the clock or of chance."""
    return argument_count < _NEEDED_ARGUMENTS.get(_name_of(function), 0)
