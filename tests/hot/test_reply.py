"""The futures of commands behave like `asyncio.Future` in everything that a program can do with one.

Each program below runs with the futures of both twins. Those of the pure twin are `asyncio.Future`s, so the expected
results need not be written down.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import gc
import weakref
from collections.abc import Awaitable, Callable
from types import ModuleType
from typing import Any

import pytest

from twins import IMPLEMENTATIONS, load_twin

Make = Callable[[], Any]
VARIABLE: contextvars.ContextVar[str] = contextvars.ContextVar("VARIABLE", default="none")

PROGRAMS: list[Callable[[Make, list[Any]], Awaitable[None]]] = []


def program(function: Callable[[Make, list[Any]], Awaitable[None]]) -> Callable[[Make, list[Any]], Awaitable[None]]:
    PROGRAMS.append(function)
    return function


def soon(call: Callable[..., object], *args: Any) -> None:
    asyncio.get_running_loop().call_soon(call, *args)


def error_of(call: Callable[[], object]) -> str:
    try:
        return f"returned {call()!r}"
    except BaseException as error:
        return f"raised {error!r}"


@program
async def types(make: Make, seen: list[Any]) -> None:
    future = make()
    seen += [isinstance(future, asyncio.Future), asyncio.isfuture(future), isinstance(future, Awaitable)]
    seen += [asyncio.ensure_future(future) is future, future.get_loop() is asyncio.get_running_loop()]
    seen += [hasattr(future, "__next__"), future.__class__.__name__]
    future.label = "attributes"
    seen += [error_of(lambda: copy.copy(future)).partition("'")[0]]
    seen += [future.label, weakref.ref(future)() is future, len({future, make()})]


@program
async def methods_as_callbacks(make: Make, seen: list[Any]) -> None:
    """A common way to mark an error as seen."""
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: seen.append(context["message"]))
    for end in (lambda future: future.set_result(1), lambda future: future.set_exception(KeyError("x"))):
        future = make()
        future.add_done_callback(asyncio.Future.exception)
        end(future)
        await asyncio.sleep(0)
        future.add_done_callback(asyncio.Future.exception)
        await asyncio.sleep(0)
        seen += [future.done(), future.cancelled()]
        del future
        gc.collect()


@program
async def states(make: Make, seen: list[Any]) -> None:
    def look(future: Any) -> None:
        seen.extend([future.done(), future.cancelled(), future._state, future._callbacks, repr(future)])
        calls = (
            future.result,
            future.exception,
            lambda: future.set_result(3),
            lambda: future.set_exception(ValueError()),
            future.cancel,
            future.result,
            lambda: future._cancel_message,
        )
        seen.extend(map(error_of, calls))

    look(make())
    for end in (
        lambda future: future.set_result(None),
        lambda future: future.set_result((1, 2)),
        lambda future: future.set_exception(KeyError("x")),
        lambda future: future.set_exception(KeyError),
        lambda future: future.cancel(),
        lambda future: future.cancel("why"),
    ):
        future = make()
        seen.append(end(future))
        look(future)
    seen.append(error_of(lambda: make().set_exception(StopIteration())))
    seen.append(error_of(lambda: make().set_exception(3)))


@program
async def awaits(make: Make, seen: list[Any]) -> None:
    for value in (None, b"x", (1, 2), StopIteration(4)):
        future = make()
        soon(future.set_result, value)
        seen += [repr(await future), repr(await future)]
    future = make()
    soon(future.set_exception, KeyError("y"))
    for _ in range(2):
        try:
            await future
        except KeyError as error:
            seen.append(repr(error))
    future = make()
    tasks = [asyncio.create_task(asyncio.wait_for(future, 5)) for _ in range(3)]
    soon(future.set_result, 1)
    seen += await asyncio.gather(*tasks)


@program
async def iterators(make: Make, seen: list[Any]) -> None:
    future = make()
    steps = future.__await__()
    seen += [steps.send(None) is future, future._asyncio_future_blocking, error_of(lambda: steps.send(None))]
    future = make()
    steps = iter(future)
    seen += [next(steps) is future, error_of(lambda: steps.throw(KeyError("z"))), steps.close()]
    future.set_result(5)
    seen += [error_of(lambda: next(future.__await__()))]


@program
async def cancelled_tasks(make: Make, seen: list[Any]) -> None:
    async def wait(future: Any) -> None:
        try:
            await future
        except asyncio.CancelledError as error:
            seen.append(repr(error))
            raise

    future = make()
    task = asyncio.create_task(wait(future))
    await asyncio.sleep(0)
    task.cancel("enough")
    seen.append(await asyncio.gather(task, return_exceptions=True))
    seen += [future.cancelled(), repr(future)]
    shielded = make()
    task = asyncio.create_task(wait(asyncio.shield(shielded)))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    seen += [shielded.done(), task.cancelled()]
    answered = make()
    task = asyncio.create_task(wait(answered))
    await asyncio.sleep(0)
    answered.set_result(1)  # the task is about to go on
    task.cancel()
    await asyncio.wait([task])
    seen += [answered.cancelled(), task.cancelled()]


@program
async def groups(make: Make, seen: list[Any]) -> None:
    futures = [make() for _ in range(5)]
    gathered = asyncio.gather(*futures, return_exceptions=True)
    soon(futures[3].set_result, 3)
    soon(futures[1].set_exception, KeyError("one"))
    soon(futures[0].cancel, "zero")
    soon(futures[2].set_result, 2)
    done, waiting = await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
    seen += [len(done) + len(waiting), done <= set(futures)]
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.shield(futures[4]), 0.001)
    futures[4].set_result(4)
    seen.append(repr(await gathered))
    futures = [make() for _ in range(3)]
    for number in (2, 0, 1):
        soon(futures[number].set_result, number)
    seen += [await each for each in asyncio.as_completed(futures)]
    late = make()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(late, 0.001)
    seen.append(late.cancelled())


@program
async def callbacks(make: Make, seen: list[Any]) -> None:
    future = make()

    def call(name: str) -> Callable[[Any], None]:
        return lambda given: seen.append((name, given is future, VARIABLE.get()))

    first, second = call("first"), call("second")
    context = contextvars.copy_context()
    context.run(VARIABLE.set, "given")
    future.add_done_callback(first)
    future.add_done_callback(second, context=context)
    future.add_done_callback(first)
    future.add_done_callback(call("third"))
    seen += [len(future._callbacks), future.remove_done_callback(first), future.remove_done_callback(first)]
    VARIABLE.set("changed")
    future.add_done_callback(call("fourth"))
    future.set_result(1)
    seen.append("set")
    future.add_done_callback(call("late"))
    seen += [future._callbacks, future.remove_done_callback(second)]
    await asyncio.sleep(0)
    seen.append("one step")
    future.add_done_callback(call("later"))
    await asyncio.sleep(0)


@program
async def errors(make: Make, seen: list[Any]) -> None:
    """Callbacks that fail, and exceptions that nobody asks for."""
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    future = make()
    for error in (ValueError("a"), asyncio.CancelledError("b")):
        future.add_done_callback(lambda _, error=error: (_ for _ in ()).throw(error))
    future.add_done_callback(lambda _: seen.append("the last one"))
    future.set_result(1)
    await asyncio.sleep(0)
    for ask in (lambda future: None, lambda future: future.exception(), lambda future: error_of(future.result)):
        future = make()
        future.set_exception(KeyError("unseen"))
        ask(future)
        del future
        gc.collect()
    future = make()
    future.set_exception(KeyError("silenced"))
    future._log_traceback = False
    del future
    gc.collect()
    seen += [(context["message"].split()[:3], repr(context["exception"])) for context in told]


@pytest.mark.parametrize("run", PROGRAMS, ids=lambda run: run.__name__)
def test_future_of_a_command_behaves_like_an_asyncio_future(run: Callable[[Make, list[Any]], Awaitable[None]]) -> None:
    results = []
    for impl in IMPLEMENTATIONS:
        seen: list[Any] = []

        async def main(impl: str = impl, seen: list[Any] = seen) -> None:
            await run(load_twin(impl, "batch").future_factory(asyncio.get_running_loop()), seen)

        asyncio.run(main())
        results.append([repr(each) for each in seen])
    for one, other in zip(*results[:: len(results) - 1 or 1], strict=True) if len(results) > 1 else ():
        assert one == other
    assert len(results[0]) >= 4


@pytest.mark.skipif(len(IMPLEMENTATIONS) < 2, reason="the pure twin uses asyncio's own future")
async def test_compiled_future_names_the_tasks_that_await_it() -> None:
    """`asyncio.capture_call_graph` reads this attribute."""

    async def wait(future: Any) -> None:
        await future

    future = load_twin("c", "batch").future_factory(asyncio.get_running_loop())()
    assert future._asyncio_awaited_by is None
    tasks = {asyncio.create_task(wait(future)) for _ in range(2)}
    future.add_done_callback([].append)
    await asyncio.sleep(0)
    assert future._asyncio_awaited_by == tasks
    assert {graph.future for graph in asyncio.capture_call_graph(future).awaited_by} == tasks
    future.set_result(None)
    await asyncio.gather(*tasks)
    assert future._asyncio_awaited_by is None


def filled(batch: ModuleType, count: int) -> tuple[Any, list[Any]]:
    """Returns a batch of commands, and their futures."""
    intake = batch.Intake(lambda count, nbytes: None, 100, 1000, 500)
    intake.serve(batch.future_factory(asyncio.get_running_loop()), lambda: None)
    futures = [intake.submit(b"x") for _ in range(count)]
    (made,) = intake.take_batches()
    return made, futures


async def test_callbacks_run_in_order_after_set_result_has_returned(batch: ModuleType) -> None:
    """A callback may submit commands or close the node, so none is called inside `set_result`."""
    made, futures = filled(batch, 5)
    seen: list[Any] = []
    for future in futures[:1] + futures[2:]:
        future.add_done_callback(lambda future: seen.append(future.exception() or future.result()))
    futures[1].cancel()
    error = KeyError("failed")
    made.set_result([b"0", b"1", error, b"3", b"4"])
    assert all(future.done() for future in futures)
    assert seen == []
    await asyncio.sleep(0)
    assert seen == [b"0", error, b"3", b"4"]


async def test_answered_future_is_woken_even_if_the_next_answer_is_missing(batch: ModuleType) -> None:
    made, (first, second) = filled(batch, 2)
    seen: list[Any] = []
    first.add_done_callback(seen.append)
    with pytest.raises(IndexError):
        made.set_result([b"1"])
    await asyncio.sleep(0)
    assert seen == [first]
    assert not second.done()


def test_an_event_loop_runs_until_a_future_is_answered(batch: ModuleType) -> None:
    loop = asyncio.new_event_loop()
    future = batch.future_factory(loop)()
    loop.call_soon(future.set_result, b"done")
    assert loop.run_until_complete(future) == b"done"
    loop.close()


@pytest.mark.parametrize("ends", [KeyboardInterrupt, SystemExit])
def test_remaining_callbacks_run_after_one_that_ended_the_loop(batch: ModuleType, ends: type[BaseException]) -> None:
    loop = asyncio.new_event_loop()
    seen: list[int] = []

    def fail(_: Any) -> None:
        raise ends

    async def submit() -> None:
        made, futures = filled(batch, 4)
        futures[1].add_done_callback(fail)
        for number, future in enumerate(futures):
            future.add_done_callback(lambda _, number=number: seen.append(number))
        made.set_result(None)

    with pytest.raises(ends):
        loop.run_until_complete(submit())
    seen.append(-1)
    for _ in range(2):
        loop.call_soon(loop.stop)
        loop.run_forever()
    loop.close()
    assert seen == [0, -1, 1, 2, 3]
