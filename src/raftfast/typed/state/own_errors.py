"""The exceptions that a command declares with `raises=`, which its caller gets in place of CommandFailed.

A session stores only that a command has failed. So from level 4 a declared exception is an *answer*: `!`, then a JSON
list with the exception's text, the names of its classes, its `args` and its attributes. No result begins with `!`.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, TypeAlias, get_type_hints

from raftfast.errors import CommandFailed, InvariantViolation, RaftError
from raftfast.typed.values.annotations import wraps
from raftfast.typed.values.encoding import Form, form_of
from raftfast.version import since

__all__ = ["MARK", "Declared", "OwnErrors", "Raised"]

MARK = b"!"

Declared: TypeAlias = type[Exception] | tuple[type[Exception], ...]

_FATAL = (MemoryError, RecursionError, OSError, ImportError, InvariantViolation)
"""These stop the node, because they may happen on one member only."""

_PLAIN = ""
"""The name of the `Form` that stores those arguments and attributes of an exception that have no type hint."""

_Stored: TypeAlias = tuple[str, str]
"""The name of a form, and a value in that form."""

_NOT_STORED = "%s can't be stored, so a caller that catches up by a snapshot gets CommandFailed instead (%s)"

_log = logging.getLogger("raftfast.node")

_forms: dict[type[Exception], dict[str, Form]] = {}


class OwnErrors:
    """The exceptions that one command declares."""

    def __init__(self, declared: Declared) -> None:
        """Raises TypeError if they are no classes that a command may raise."""
        self._kinds = declared if isinstance(declared, tuple) else (declared,)
        self._reported: set[type[Exception]] = set()
        for kind in self._kinds:
            if not (isinstance(kind, type) and issubclass(kind, Exception)):
                raise TypeError(f"raises must be a subclass of Exception, or a tuple of them, not {kind!r}")
            if issubclass(kind, _FATAL):
                raise TypeError(f"raises can't have {kind.__name__}: that error stops the node, so derive another one")
            if issubclass(kind, RaftError):
                raise TypeError(f"raises can't have {kind.__name__}: callers would take it for an error of the cluster")

    def declares(self, error: Exception) -> bool:
        return isinstance(error, self._kinds)

    def caught_in(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Returns a function that returns `Raised` in place of raising a declared exception."""
        if not self._kinds:
            return function

        @wraps(function)
        def catching(*args: Any) -> Any:
            try:
                return function(*args)
            except _FATAL:
                raise
            except self._kinds as error:
                return Raised(self, error)

        return catching

    def answer_for(self, error: Exception) -> bytes | None:
        """Returns the answer for an exception, or None if that would not give the caller an equal one.

        Logs the reason once for each class.
        """
        try:
            return self._checked_answer(error)
        except _FATAL:
            raise
        except Exception as reason:  # the methods of the user's classes may raise anything
            if type(error) not in self._reported:
                self._reported.add(type(error))
                _log.warning(_NOT_STORED, type(error).__qualname__, CommandFailed.of(reason))
            return None

    def _checked_answer(self, error: Exception) -> bytes:
        kind = type(error)
        forms = _forms_of(kind)
        names = [base.__qualname__ for base in kind.__mro__ if issubclass(base, self._kinds)]
        if any(vars(base).get("__slots__") for base in kind.__mro__):
            raise TypeError("it has __slots__")
        args = [_stored(value, forms) for value in error.args]
        attributes = {name: _stored(value, forms) for name, value in vars(error).items()}
        answer = MARK + json.dumps([str(CommandFailed.of(error)), names, args, attributes]).encode()
        again = self._copy(names, args, attributes)
        if type(again) is not kind or str(again) != str(error):
            raise TypeError("its copy has another class or text")
        return answer

    def error_in(self, answer: bytes) -> Exception:
        """Returns the exception in an answer. It is CommandFailed if this version of the program does not know it."""
        text, names, args, attributes = json.loads(answer[len(MARK) :])
        with suppress(LookupError, TypeError, ValueError):
            return self._copy(names, args, attributes)
        return CommandFailed(text)

    def _copy(self, names: list[str], args: list[_Stored], attributes: dict[str, _Stored]) -> Exception:
        known: dict[object, type[Exception]] = {
            kind.__qualname__: kind for declared in self._kinds for kind in _family(declared)
        }
        kind = known[next((name for name in names if name in known), None)]
        forms = _forms_of(kind)
        error = kind.__new__(kind)  # without `__init__`, whose arguments need not be `args`
        object.__setattr__(error, "args", tuple(forms[form].decode(value) for form, value in args))
        vars(error).update({name: forms[form].decode(value) for name, (form, value) in attributes.items()})
        return error

    def for_caller(self, failed: CommandFailed) -> Exception:
        """Returns the declared exception behind a failure if this process has it, or else the failure."""
        cause = failed.__cause__
        return cause if isinstance(cause, self._kinds) else failed


class Raised:
    """Stands for the result of a command that has raised a declared exception. Every codec refuses it."""

    def __init__(self, errors: OwnErrors, error: Exception) -> None:
        self._errors = errors
        self._error = error

    def answer(self, level: int) -> bytes:
        """Returns the command's answer. Raises the exception if it can't be one, as if it was not declared."""
        try:
            answer = self._errors.answer_for(self._error) if level >= since.OWN_ERRORS else None
            if answer is None:
                raise self._error
            return answer
        finally:
            del self._error  # its traceback keeps frames that have this object


def _family(kind: type[Exception]) -> Iterator[type[Exception]]:
    for child in kind.__subclasses__():
        yield from _family(child)
    yield kind


def _forms_of(kind: type[Exception]) -> dict[str, Form]:
    """Returns the forms for the values of an exception, by the names that have hints in the class or its `__init__`."""
    if kind in _forms:
        return _forms[kind]
    forms = {_PLAIN: form_of(Any)}
    for owner in (kind.__init__, kind):
        with suppress(NameError, TypeError):  # its hints can't be resolved
            for name, hint in get_type_hints(owner).items():
                with suppress(TypeError):
                    forms[name] = form_of(hint)
    return _forms.setdefault(kind, forms)


def _stored(value: object, forms: dict[str, Form]) -> _Stored:
    """Returns the name of a form that keeps the value as it is, and the text in that form. Raises TypeError."""
    for name, form in forms.items():
        with suppress(TypeError, ValueError):
            text = form.write(value)
            again = form.decode(text)
            if type(again) is type(value) and again == value:
                return name, text
    raise TypeError(f"a value of type {type(value).__qualname__} needs a type hint that keeps it as it is")
