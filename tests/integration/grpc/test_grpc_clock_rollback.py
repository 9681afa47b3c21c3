"""gRPC writes after the clock was set back by an hour."""

import time
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from clusters.disk_cluster import SESSION, WALL_MS, DiskCluster, done
from clusters.in_memory_api import InMemoryApi

from dynamo.config import TableConfig, builtin
from dynamo.records.operation_token import encode_operation
from dynamo.records.record import operation_id
from dynamo_node.api.grpc.server import start_grpc
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService, ItemWrite, WriteOptions
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc

HOUR_MS = 3_600_000


@pytest_asyncio.fixture(params=[1, 80], ids=["future value", "future watermark"])
async def channel(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[grpc.aio.Channel]:
    monkeypatch.setattr("dynamo.model.cluster_time.STEP_HOLD_MS", 0)
    server = await start_grpc(InMemoryApi(builtin(1)), "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        kv, strong = kv_pb2_grpc.KVStub(channel), strong_pb2_grpc.StrongKVStub(channel)
        time_ns = time.time_ns
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: time_ns() + HOUR_MS * 1_000_000)
            for _ in range(request.param):
                await kv.Put(kv_pb2.PutRequest(table="session", key=b"k", value=b"future"))
                await strong.Put(strong_pb2.StrongPutRequest(table="ledger", key=b"k", value=b"v"))
        yield channel
    await server.stop(0)


async def test_later_lww_writes_win(channel: grpc.aio.Channel) -> None:
    kv, get = kv_pb2_grpc.KVStub(channel), kv_pb2.GetRequest(table="session", key=b"k")
    put = await kv.Put(kv_pb2.PutRequest(table="session", key=b"k", value=b"put"))
    assert list((await kv.Get(get)).values) == [b"put"]
    lookup = await kv.GetOutcome(kv_pb2.GetOutcomeRequest(operation_id=put.operation_id))
    assert lookup.outcome == kv_pb2.OUTCOME_APPLIED
    writes = [kv_pb2.BatchWrite(key=b"k", value=b"batch")]
    await kv.BatchPut(kv_pb2.BatchPutRequest(table="session", writes=writes))
    await kv.Put(
        kv_pb2.PutRequest(table="session", key=b"k", value=b"put", operation_id=put.operation_id)
    )
    assert list((await kv.Get(get)).values) == [b"batch"]
    await kv.Delete(kv_pb2.DeleteRequest(table="session", key=b"k"))
    assert not (await kv.Get(get)).values


async def test_a_packed_id_is_refused_with_the_stamp_to_use(channel: grpc.aio.Channel) -> None:
    token = encode_operation(SESSION, b"k", b"", operation_id(int(time.time() * 1000) << 16, 1, 1))
    put = kv_pb2.PutRequest(table="session", key=b"k", value=b"v", operation_id=token)
    with pytest.raises(grpc.aio.AioRpcError, match=r"with stamp \d+"):
        await kv_pb2_grpc.KVStub(channel).Put(put)


async def test_strong_writes_apply_once(channel: grpc.aio.Channel) -> None:
    versions = []
    for key in ("", "order-1", "order-1", ""):
        put = strong_pb2.StrongPutRequest(table="ledger", key=b"k", value=b"v", operation_id=key)
        versions.append((await strong_pb2_grpc.StrongKVStub(channel).Put(put)).version)
    assert [version - versions[0] for version in versions] == [0, 1, 1, 2]


class ThirdNode(DiskCluster):
    """The node API of n3."""

    async def call(self, message: Any, deadline_ms: int) -> Any:
        id = self.next_id()
        self.feed_message("n3", message._replace(id=id))
        self.settle()
        return self.answers[id]

    def table_by_name(self, name: str) -> TableConfig | None:
        return self.config.table(name)

    def tables(self) -> tuple[TableConfig, ...]:
        return self.config.tables


async def test_a_write_wins_through_a_coordinator_that_lacks_the_future_value() -> None:
    cluster = ThirdNode()
    cluster.hold("n1", "n3")
    cluster.set_clocks(HOUR_MS)
    done(cluster.put("n1", b"k", b"future", None, cluster.operation(HOUR_MS), table=SESSION))
    cluster.set_clocks(0)
    api = ApiService(cluster, OperationIds(2, 500, lambda: WALL_MS), calls_max=1)
    await api.put("session", ItemWrite(b"k", b"", b"new"), WriteOptions(), 30_000)
    cluster.release()
    assert cluster.values("n1", b"k", 3, table=SESSION) == [b"new"]
