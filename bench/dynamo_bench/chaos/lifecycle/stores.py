"""Checks each running node's store alone, through an image. The methods raise Violation."""

import asyncio
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet

from dynamo.encryption.keyring import Keyring
from dynamo_bench.chaos.lifecycle.waiting import Problem, eventually
from dynamo_bench.harness.nodes import Daemon
from dynamo_bench.harness.stores import Contents, StoredKey, read_contents

PAUSE_S = 2.0
"""The least time between two images of a node, each of which freezes it."""


class StoreChecker:
    def __init__(
        self,
        nodes: Sequence[Daemon],
        tables: Mapping[int, str],
        patience_s: float,
        keyring: Keyring | None = None,
    ) -> None:
        """`tables` comes from `map_table_ids`."""
        self._nodes, self._tables = nodes, tables
        self._patience_s, self._keyring = patience_s, keyring

    async def wait_until_collected(self, keys: AbstractSet[StoredKey]) -> None:
        """Wait until no store has a value, a tombstone or a hint of these keys."""
        await self._wait_for_none("uncollected items", lambda found: found.rows & keys)

    async def wait_until_deleted(self, keys: AbstractSet[StoredKey]) -> None:
        await self._wait_for_none("deleted values", lambda found: found.values & keys)

    async def wait_for_copies(self, keys: AbstractSet[StoredKey], n: Mapping[str, int]) -> None:
        """Wait until each key has a value in as many stores as `n` gives for its table."""

        async def find_problem() -> Problem:
            copies = Counter[StoredKey]()
            for node in self._nodes:
                copies.update((await self._read_running(node)).values)
            if lacking := [(table, key) for table, key in keys if copies[table, key] < n[table]]:
                return f"live items lack copies: {_count_by_table(lacking)}"
            return None

        await eventually(find_problem, self._patience_s, PAUSE_S)

    async def _wait_for_none(self, what: str, select: Callable[[Contents], set[StoredKey]]) -> None:
        async def find_problem() -> Problem:
            for node in self._nodes:
                if found := select(await self._read_running(node)):
                    return f"the store of {node.name} holds {what}: {_count_by_table(found)}"
            return None

        await eventually(find_problem, self._patience_s, PAUSE_S)

    async def _read_running(self, node: Daemon) -> Contents:
        image = await node.take_image("checked")
        contents = await asyncio.to_thread(read_contents, image, self._tables, self._keyring)
        await asyncio.to_thread(shutil.rmtree, image)
        return contents


def _count_by_table(keys: Iterable[StoredKey]) -> str:
    counts = Counter(table for table, _ in keys)
    return ", ".join(f"{count:,} of {table}" for table, count in sorted(counts.items()))
