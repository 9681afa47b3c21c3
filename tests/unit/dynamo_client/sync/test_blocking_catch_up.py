"""A blocking get's first round avoids the nodes that are catching up."""

import asyncio

import pytest
from plugins.compiled_build import patches_core

from dynamo.kernel.catch_up import CatchUpMonitor
from dynamo.kernel.replica_service import ReplicaService
from dynamo.messages.kv import REPLICA_RECORD, ReplicaRecord
from dynamo_client.sync import connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, patches_core]


async def test_not_even_the_first_get_uses_such_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    read, behind, asked = ReplicaService.read, ("n1", "n2"), []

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

    monkeypatch.setattr(ReplicaService, "read", read_nothing)
    monkeypatch.setattr(CatchUpMonitor, "find_tables", find_tables)
    async with LocalCluster(3) as cluster:
        assert await asyncio.to_thread(get_all, cluster.seeds) == [7] * 30
    assert len(asked) < 10


async def test_a_notice_ends_a_reused_choice_of_owners(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whichever node serves every third read is catching up from then on, in place of the last."""
    read, served = ReplicaService.read, []

    def read_nothing_if_behind(self, source, message):
        state = self._state
        if isinstance(source, int):
            if state.me in state.freshness.behind:
                return ReplicaRecord(REPLICA_RECORD, message.id, None)
            served.append(state.me)
        return read(self, source, message)

    def find_tables(self, now_ms):
        return frozenset(self._state.tables if self._state.me in served[2::3][-1:] else ())

    def get_repeatedly(seeds: str) -> list[int]:
        with connect(seeds, timeout_ms=30_000) as db:
            db.table("session").put("k", 7, w=3)
            return [db.table("session").get("k", r=1).get(0) for _ in range(30)]

    monkeypatch.setattr("dynamo.coordination.reads.freshness.CHECK_INTERVAL_MS", 0.0)
    monkeypatch.setattr(ReplicaService, "read", read_nothing_if_behind)
    monkeypatch.setattr(CatchUpMonitor, "find_tables", find_tables)
    async with LocalCluster(3) as cluster:
        assert await asyncio.to_thread(get_repeatedly, cluster.seeds) == [7] * 30
    assert len(set(served)) > 1
