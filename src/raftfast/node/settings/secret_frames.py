"""Keeps secrets out of error reports, which may show the local variables of each frame in a traceback."""

from collections.abc import Callable
from functools import wraps
from traceback import clear_frames
from typing import cast


def hides_variables[Function: Callable[..., object]](function: Function) -> Function:
    """Decorates a function that gets or reads a secret. Its errors keep their traceback, without the variables."""

    @wraps(function)
    def call(*args: object, **kwargs: object) -> object:
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs  # `clear_frames` skips this frame, which still runs
            clear_frames(error.__traceback__)
            raise

    return cast(Function, call)
