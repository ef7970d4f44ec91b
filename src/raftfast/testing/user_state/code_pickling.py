"""Pickles functions and classes for another process, including those that can't be imported there by their name.

Lambdas, and functions and classes that were defined in a function, are pickled as code.
"""

import importlib
import importlib.util
import io
import marshal
import pickle
import sys
from abc import ABCMeta, update_abstractmethods
from collections.abc import Mapping
from types import CellType, FunctionType, ModuleType
from typing import Any

_MADE_BY_PYTHON = {"__dict__", "__weakref__", "__abstractmethods__", "_abc_impl"}


def dumps(value: Any) -> bytes:
    """Returns a value as bytes. Raises an exception of any kind if it holds something that can't be pickled."""
    data = io.BytesIO()
    pickler = _Pickler(data)
    pickler.dump(value)
    return pickle.dumps((pickler.files, data.getvalue()))


def loads(data: bytes) -> Any:
    """Returns a value that another process has pickled. Imports the modules that it needs."""
    files, value = pickle.loads(data)
    for name, path in files.items():
        _load(name, path)
    return pickle.loads(value)


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file)
        self.files: dict[str, str] = {}
        """The files of the modules that the other process needs, by module name."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, (staticmethod, classmethod)):
            return type(value), (value.__func__,)
        if isinstance(value, property):
            return property, (value.fget, value.fset, value.fdel)
        if not isinstance(value, (FunctionType, type)):
            return NotImplemented
        path = getattr(sys.modules.get(value.__module__), "__file__", None)
        if path is not None:
            self.files[value.__module__] = path
        if "<" not in value.__qualname__:
            return NotImplemented
        return _function_parts(value) if isinstance(value, FunctionType) else _class_parts(value)


# Both are made empty and filled afterwards, because a method can refer to its class.


def _function_parts(function: FunctionType) -> tuple[Any, ...]:
    cells = list(map(_content, function.__code__.co_freevars, function.__closure__ or (), strict=True))
    names = function.__module__, function.__qualname__
    values = function.__defaults__, function.__kwdefaults__, function.__annotations__, vars(function)
    return _new_function, (marshal.dumps(function.__code__), *names), (cells, values), None, None, _fill_function


def _content(name: str, cell: CellType) -> tuple[Any, ...]:
    try:
        # A function that evaluates deferred hints has the namespace of its class under that name.
        return (_own(cell.cell_contents) if name == "__classdict__" else cell.cell_contents,)
    except ValueError:  # the variable has no value yet
        return ()


def _new_function(code: bytes, module: str, qualname: str) -> FunctionType:
    body = marshal.loads(code)
    closure = tuple(CellType() for _ in body.co_freevars)
    function = FunctionType(body, vars(sys.modules[module]), body.co_name, None, closure)
    function.__module__ = module
    function.__qualname__ = qualname
    return function


def _fill_function(function: FunctionType, parts: tuple[Any, Any]) -> None:
    cells, (function.__defaults__, function.__kwdefaults__, function.__annotations__, attributes) = parts
    vars(function).update(attributes)
    for cell, content in zip(function.__closure__ or (), cells, strict=True):
        if content:
            cell.cell_contents = content[0]


def _class_parts(kind: type) -> tuple[Any, ...]:
    if type(kind) not in (type, ABCMeta):
        raise pickle.PicklingError(f"{kind.__qualname__} is no plain class")  # an Enum, for example
    return type(kind), (kind.__name__, kind.__bases__, {}), _own(vars(kind)), None, None, _fill_class


def _own(namespace: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in namespace.items() if name not in _MADE_BY_PYTHON}


def _fill_class(kind: type, values: dict[str, Any]) -> None:
    for name, value in values.items():
        setattr(kind, name, value)
    update_abstractmethods(kind)


def _load(name: str, path: str) -> None:
    """Imports a module, from its file if it can't be found by its name."""
    module: ModuleType | None = None
    if name != "__main__":
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError as error:
            if error.name is None or not f"{name}.".startswith(f"{error.name}."):
                raise
    if module is None or getattr(module, "__file__", None) != path:
        spec = importlib.util.spec_from_file_location("__mp_main__" if name == "__main__" else name, path)
        if spec is None or spec.loader is None:
            raise ImportError(f"{path} can't be imported")
        module = sys.modules[name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
