"""Jobs below level 3, where members of raftfast 0.1 and 0.2 may take part.

A member chooses jobs in its own copy, and moves them by writes that fail if another member was faster. Attempts are not
counted, and nothing pauses.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from raftfast.typed.containers.tables.job_moves import Names
from raftfast.typed.containers.tables.tables import Tables, Write

__all__ = ["ReleasedJobs"]


class ReleasedJobs(NamedTuple):
    """The writes for the jobs of one queue."""

    tables: Tables
    names: Names

    async def claim(self, jobs: list[tuple[str, str]], ttl: float | None) -> list[tuple[str, str, int]]:
        """Takes due jobs, given by table and key, or removes them for good if `ttl` is None.

        Returns the key, the text and the token of each job that no other member got first. Raises RaftError if no write
        succeeded and one failed.
        """
        texts = [self.tables.table(table)[key].text for table, key in jobs]
        calls = [self.tables.write_all(self._claiming(table, key, ttl)) for table, key in jobs]
        results = await asyncio.gather(*calls, return_exceptions=True)
        claimed = [
            (key, text, 0 if ttl is None else result[1])
            for (_, key), text, result in zip(jobs, texts, results, strict=True)
            if isinstance(result, tuple) and result[0] is None
        ]
        errors = [result for result in results if isinstance(result, BaseException)]
        if errors and not claimed:
            raise errors[0]
        return claimed

    def _claiming(self, table: str, key: str, ttl: float | None) -> list[Write]:
        item = self.tables.table(table)[key]
        writes: list[Write] = [(table, {key: item.rev}, {key: None}, 0.0), (self.names.held, {key: 0}, {}, 0.0)]
        if ttl is not None:
            writes += [(self.names.taken, {}, {key: item.text}, 0.0), (self.names.held, {}, {key: ""}, ttl)]
        return writes

    async def confirm(self, key: str, token: int) -> bool:
        """Removes a job that is done. Returns False if another worker has taken it since."""
        lost, rev = await self.tables.write_all(self._releasing(key, token))
        return lost is None or not rev  # without a revision it is gone, perhaps by an earlier try

    async def put_back(self, key: str, text: str, token: int, *, to_front: bool) -> None:
        """Makes a taken job due again, unless another worker has taken it since."""
        table = self.names.taken if to_front else self.names.queue
        await self.tables.write_all([*self._releasing(key, token), (table, {}, {key: text}, 0.0)])

    def _releasing(self, key: str, token: int) -> list[Write]:
        return [(self.names.taken, {key: token}, {key: None}, 0.0), (self.names.held, {}, {key: None}, 0.0)]
