"""`raftfast compact [HOST:PORT]`: compacts the log of one running member, or of all members in turn."""

from collections import deque
from typing import Any

import click
from rich.console import Console
from rich.live import Live
from rich.text import Text

from raftfast.node.settings.access import Access

from .bus import Bus, Unanswered, access_options, open_bus
from .text import printable, short_size, short_time
from .view import ask_member, compaction_progress


@click.command("compact")
@click.argument("address", metavar="[HOST:PORT]", required=False)
@click.option("--all", "is_for_all", is_flag=True, help="Compact all members one after another, the leader last.")
@access_options
def command(address: str | None, is_for_all: bool, access: Access) -> None:
    """Compact the log of a running member now.

    The member stores a snapshot, and drops the applied log from its disk. It needs no quorum for that. HOST:PORT is its
    peer port; the default is one from RAFTFAST_PEERS, or that of RAFTFAST_DIR.

    The command waits as long as the member works and answers. It prints the sizes on disk before and after, and the
    time. If you interrupt it, the current compaction continues, and `raftfast status` shows it.

    The exit code is 1 if a member fails or does not answer. With --all, the other members are still compacted.
    """
    with open_bus(access) as bus:
        address = bus.choose(address)
        bus.run(_compact_all(bus, address) if is_for_all else _compact(bus, address))


async def _compact_all(bus: Bus, address: str) -> None:
    """Compacts each member that a node names. Raises one ClickException for all failures, after the last member."""
    asked = await bus.ask(address, "status")
    if not asked["members"]:
        raise click.ClickException(f"{address}: it knows no members yet: {asked['waits_for']}")
    waiting = deque(asked["members"])
    postponed = set()
    failures = []

    async def status_at(place: str) -> tuple[str, dict[str, Any]]:
        return place, await bus.ask(place, "status")

    while waiting:
        member = waiting.popleft()
        try:
            # Each member tells its role when its turn comes, because the leader may change during a long run.
            place, own = await (status_at(address) if member["id"] == asked["id"] else ask_member(member, status_at))
            if own["id"] != member["id"]:
                failures.append(f"{member['name']}: another node has its address")
            elif own["role"] == "leader" and member["id"] not in postponed:
                postponed.add(member["id"])
                waiting.append(member)
            else:
                await _compact(bus, place)
        except Unanswered as error:
            failures.append(error.message)
    if failures:
        raise click.ClickException("; ".join(failures))


async def _compact(bus: Bus, address: str) -> None:
    """Compacts one member, and prints the result. Raises Unanswered."""
    console = Console(stderr=True)
    console.quiet = not console.is_interactive
    with Live(console=console, transient=True, auto_refresh=False) as live:
        while not (answer := await bus.ask(address, "compact"))["done"]:
            running = answer["running_compaction"]
            doing = "waits for another snapshot" if running is None else compaction_progress(running)
            live.update(Text(printable(f"{address} {doing}")), refresh=True)
    log, state = (
        f"{short_size(answer['before'][key])} -> {short_size(answer['after'][key])}"
        for key in ("stored_log_bytes", "stored_state_bytes")
    )
    click.echo(f"{printable(address)}: compacted in {short_time(answer['seconds'])}, log {log}, state {state}")
