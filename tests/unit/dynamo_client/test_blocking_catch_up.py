"""A blocking get's first round avoids the nodes that are catching up."""

import asyncio

import pytest

from dynamo.kernel.catch_up import CatchUpMonitor
from dynamo.kernel.replica_service import ReplicaService
from dynamo.messages.kv import REPLICA_RECORD, ReplicaRecord
from dynamo.util.build import BUILD
from dynamo_client.sync import connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(BUILD == "compiled", reason="patches the core")]


async def test_not_even_the_first_get_uses_such_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    read, behind, asked = ReplicaService._read, ("n1", "n2"), []

    def read_nothing(self, source, message):
        if self._state.me not in behind or not isinstance(source, int):
            return read(self, source, message)
        asked.append(self._state.me)
        return ReplicaRecord(REPLICA_RECORD, message.id, None)

    def find_tables(self, now_ms):
        return frozenset(self._state.tables if self._state.me in behind else ())

    def get_all(seeds: str) -> list[int]:
        with connect(seeds, timeout_ms=30_000) as db:
            table, keys = db.table("session"), [f"k{number}" for number in range(30)]
            table.batch_put([(key, 7) for key in keys], w=3)
            return [table.get(key, r=1).get(0) for key in keys]

    monkeypatch.setattr(ReplicaService, "_read", read_nothing)
    monkeypatch.setattr(CatchUpMonitor, "find_tables", find_tables)
    async with LocalCluster(3) as cluster:
        assert await asyncio.to_thread(get_all, cluster.seeds) == [7] * 30
    assert len(asked) < 10
