"""A node plans rings beside its event loop, and refuses to found a cluster that is too large."""

import asyncio
import math
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.config import SUPPORTED_PARTITIONS, builtin
from dynamo.errors import InvalidRequest
from dynamo.ring.placement import plan
from dynamo_client import connect
from dynamo_node import Embedded, LocalCluster
from dynamo_node.runtime import directory, planner

pytestmark = [pytest.mark.integration, pytest.mark.slow]

CONFIG = replace(builtin(3), partitions=16)


async def test_a_node_serves_while_it_plans_once(monkeypatch: pytest.MonkeyPatch) -> None:
    has_begun, may_end, plans = threading.Event(), threading.Event(), []

    def plan_slowly(*inputs):
        plans.append(inputs)
        has_begun.set()
        assert may_end.wait(60)
        return plan(*inputs)

    monkeypatch.setattr(planner, "plan", plan_slowly)
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        change = asyncio.create_task(db.change_members("weight", "n1", 2.0, timeout_ms=60_000))
        assert await asyncio.to_thread(has_begun.wait, 60)
        await db.table("cart").put("key", "value")  # All nodes share this event loop.
        may_end.set()
        assert (await change).verdict == "won"
    assert len(plans) == 1


async def test_waiting_commands_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner, "WAITING_MAX", 0)
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        response = await db.change_members("weight", "n1", 2.0, epoch=db.ring().epoch)
        assert response.verdict == "busy"


async def test_a_weight_of_nan_is_refused() -> None:
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        response = await db.change_members("weight", "n1", math.nan, timeout_ms=10_000)
        assert response.verdict == "refused"


@pytest.mark.parametrize("shared", [False, True])
async def test_a_refused_store_opens_with_fewer_partitions(shared: bool, tmp_path: Path) -> None:
    large = Embedded(tmp_path, shared=shared, initial_partitions=2 * SUPPORTED_PARTITIONS)
    with pytest.raises(InvalidRequest, match="4096 partitions"):
        async with connect(large):
            pass
    async with connect(Embedded(tmp_path, shared=shared, initial_partitions=4)) as db:
        assert db.ring().partitions == 4


async def test_too_many_partitions_are_refused_only_for_a_new_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = replace(builtin(1), partitions=2 * SUPPORTED_PARTITIONS)
    with pytest.raises(directory.CannotStart, match="4096 partitions"):
        async with LocalCluster(path=tmp_path / "new", config=config):
            pass
    assert not (tmp_path / "new" / "n1").exists()
    config = replace(config, partitions=16)
    async with LocalCluster(path=tmp_path / "old", config=config) as old, connect(old.seeds) as db:
        await db.table("session").put("key", "value")
    monkeypatch.setattr(directory, "SUPPORTED_PARTITIONS", 8)
    async with LocalCluster(path=tmp_path / "old", config=config) as old, connect(old.seeds) as db:
        assert (await db.table("session").get("key")).value == "value"
