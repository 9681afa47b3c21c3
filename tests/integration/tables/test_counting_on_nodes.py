"""CRDT counters on real nodes, across a crash and through gRPC."""

import asyncio
from collections import Counter
from pathlib import Path

import grpc.aio
import pytest
from processes.cluster_process import ClusterProcess

from dynamo.model.types import TableId
from dynamo.ring import partition_of, token_of
from dynamo_client import OutcomeUnknown, Unavailable, connect
from dynamo_protos import kv_pb2, kv_pb2_grpc

pytestmark = [pytest.mark.integration, pytest.mark.slow]

COUNTS = 300
DOCUMENT = TableId(7)


async def test_no_count_is_lost_or_doubled_when_its_coordinator_is_killed(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data") as cluster, connect(cluster.seeds) as db:
        counter = db.table("document").counter("post", timeout_ms=10_000)
        outcomes, killed = Counter[str](), list[int]()
        ring = db.ring()
        partition = partition_of(token_of(DOCUMENT, b"post"), ring.partitions)
        coordinator = ring.preference_list(partition, 1)[0]

        async def count(number: int) -> None:
            try:
                await counter.add()
                outcomes["counted"] += 1
            except OutcomeUnknown:
                outcomes["unknown"] += 1
            except Unavailable as error:
                outcomes[error.outcome] += 1
            if number == COUNTS // 3:
                killed.extend(cluster.kill(coordinator))

        for first in range(0, COUNTS, 20):
            await asyncio.gather(*(count(number) for number in range(first, first + 20)))
        await cluster.until_serving(not_by=killed)
        found = await db.table("document").counter("post", r=3, timeout_ms=10_000).get()
    assert outcomes["counted"] > COUNTS / 2
    assert outcomes.total() == COUNTS
    assert outcomes["counted"] <= found <= outcomes["counted"] + outcomes["unknown"]


async def test_grpc_and_python_clients_share_a_counter(tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data") as cluster,
        connect(cluster.seeds) as db,
        grpc.aio.insecure_channel(f"127.0.0.1:{cluster.port + 100}") as channel,
    ):
        kv = kv_pb2_grpc.KVStub(channel)
        page = db.table("document").map("page")
        await page.counter("visits").add(2)
        item = {"table": "document", "key": b"page"}
        await kv.Change(kv_pb2.ChangeRequest(**item, path=["visits"], count=5), timeout=20)  # type: ignore[arg-type]
        await kv.Change(kv_pb2.ChangeRequest(**item, path=["public"], enable=True), timeout=20)  # type: ignore[arg-type]
        assert await page.get() == {"visits": 7, "public": True}
        found = await kv.Get(kv_pb2.GetRequest(**item), timeout=20)  # type: ignore[arg-type]
        assert [(list(field.path), field.counter) for field in found.fields][1] == (["visits"], 7)
        several = [
            kv_pb2.PartChange(path=["public"], clear=True),
            kv_pb2.PartChange(path=["visits"], count=1),
        ]
        request = kv_pb2.ChangeRequest(**item, changes=several, context=found.context)  # type: ignore[arg-type]
        await kv.Change(request, timeout=20)
        assert await page.get() == {"visits": 8}
