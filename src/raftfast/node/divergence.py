"""Connects the parts of `runtime.divergence` to a node's event loop and folder."""

from raftfast.runtime.background import repeat_until
from raftfast.runtime.divergence.changed_code import CodeRecord, CodeWatch
from raftfast.runtime.divergence.comparison import Comparison, ComparisonTimes
from raftfast.runtime.divergence.interfaces import Code
from raftfast.runtime.engine import Engine
from raftfast.runtime.module_messages import Modules
from raftfast.runtime.storage.kept_files import KeptFiles

PACE = ComparisonTimes()


def compare_client(engine: Engine, code: Code, directory: str) -> None:
    """Lets a client answer the comparisons of its member."""
    modules = Modules(engine)
    comparison = Comparison(engine.driver, modules.send, code, KeptFiles(directory), PACE, engine.call_later)
    modules.handlers |= comparison.handlers


def watch_member(engine: Engine, modules: Modules, code: Code, directory: str) -> CodeWatch:
    """Checks a member's commands, and lets it take part in comparisons until it closes. Raises StorageError.

    Call it before the member's first turn.
    """
    files = KeptFiles(directory)
    watch = CodeWatch(engine.driver, code, files)
    watch.check()
    comparison = Comparison(engine.driver, modules.send, code, files, PACE, engine.call_later, watch)
    modules.handlers |= comparison.handlers
    engine.differing = comparison.differing
    engine.other_commands = code.in_force.other_commands

    async def tick() -> None:
        if engine.driver.storage.state_bytes:  # a record without `nodes.conf` would look like a lost log
            watch.tick()
        comparison.tick()

    repeat_until(engine.closing, "compare the states", tick, PACE.tick, engine.log)
    return watch


def has_other_code(code: Code, directory: str) -> bool:
    """Returns whether the last member of a folder may have had other commands. Raises StorageError. Blocking."""
    record = CodeRecord.read(KeptFiles(directory)) if code.text else None
    texts = () if record is None else (record.code, *(trial.code for trial in record.trials))
    return any(map(code.changes_since, texts))
