"""examples/safe_writes.py on a real node, with a stand-in for the network between the caller and that node."""

import asyncio
import runpy
from contextvars import Context
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import raftfast
from raftfast.node.internals import tables_of

pytestmark = pytest.mark.medium

EXAMPLE = Path(__file__).parents[2] / "examples" / "safe_writes.py"


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv("RAFTFAST_DIR", str(tmp_path))
    return SimpleNamespace(**runpy.run_path(str(EXAMPLE)))


def with_commands(node: raftfast.Node[Any], **commands: object) -> SimpleNamespace:
    return SimpleNamespace(lock=node.lock, state=SimpleNamespace(**commands))


def test_program_prints_one_ticket_twice(run, program: Any, capsys: pytest.CaptureFixture[str]) -> None:
    run(program.main())
    assert capsys.readouterr().out == "ticket 1 costs 25\n" * 2


async def test_call_whose_answer_is_lost_sells_one_ticket(program: Any) -> None:
    node = raftfast.Node.from_env(state=program.Tickets())
    answers = []

    async def lose_first_answer(request_id: str) -> int:
        answers.append(await node.state.sell(request_id))
        if len(answers) == 1:
            await node.state.sell("bob")
            raise raftfast.Expired
        return answers[-1]

    async with node:
        assert await program.buy(with_commands(node, sell=lose_first_answer), "ann") == 1
        assert answers == [1, 1]
        assert node.state.sold == 2


def test_only_the_newest_answers_are_kept(program: Any) -> None:
    tickets = program.Tickets()
    request_ids = [str(number) for number in range(program.MAX_ANSWERS + 2)]
    for request_id in request_ids:
        program.Tickets.sell(tickets, request_id)
    assert list(tickets.answers) == request_ids[2:]


async def test_late_write_of_a_former_holder_is_refused(program: Any) -> None:
    node = raftfast.Node.from_env(state=program.Tickets())

    async def delay(price: int) -> None:
        await tables_of(node).write("lock:price", {}, dict.fromkeys(tables_of(node).table("lock:price")), 0.0)
        await asyncio.create_task(program.raise_price(node, 20), context=Context())
        await node.state.set_price(price)

    async with node:
        with pytest.raises(raftfast.LeaseLost):
            await program.raise_price(with_commands(node, price=0, set_price=delay), 10)
        assert node.state.price == 20
