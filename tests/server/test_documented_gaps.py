"""A CLUSTER subcommand that raftfast lacks is refused by its name."""

from __future__ import annotations

from server_site import Site, run


def test_slot_stats_is_refused_as_not_implemented() -> None:
    async def body(site: Site) -> None:
        raw = await site.connect()
        refusal = b"-ERR Cluster subcommand not implemented for the current protocol: SLOT-STATS\r\n"
        await raw.ask(b"CLUSTER SLOT-STATS 1 2\r\n", refusal)

    run(body)
