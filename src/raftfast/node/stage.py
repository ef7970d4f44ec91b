"""The stages of a run, from its creation to its end."""

from enum import IntEnum, auto


class Stage(IntEnum):
    """How far a `Run` has come. It may skip stages, but never goes back.

    - `NEW`: nobody has started or closed it. The first call of a forked child creates an engine in this stage.
    - `STARTING`: `start` is under way. The engine appears meanwhile, and takes calls from then on.
    - `STARTED`: `start` has succeeded.
    - `STOPPING`: `close` or `abort` was called. The node still takes calls, so that background work can finish.
    - `CLOSING`: the node takes no calls, and releases its port, threads and folder. A failed start leads here too.
    - `ENDED`: everything is released. The run of a forked child that can't use the node begins here.

    A failure of the engine changes no stage, because the program must still close the node.
    """

    NEW = auto()
    STARTING = auto()
    STARTED = auto()
    STOPPING = auto()
    CLOSING = auto()
    ENDED = auto()
