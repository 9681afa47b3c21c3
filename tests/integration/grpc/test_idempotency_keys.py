"""Every gRPC write can be hedged and repeated under a UUID."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any, NamedTuple
from uuid import uuid4

import grpc.aio
import pytest
import pytest_asyncio
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]

from dynamo_node import LocalCluster
from dynamo_node.api.grpc.server import start_grpc
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc

pytestmark = pytest.mark.slow

TIMEOUT_S = 20


class Nodes(NamedTuple):
    cluster: LocalCluster
    kv: list[Any]
    strong: list[Any]


@pytest_asyncio.fixture
async def nodes() -> AsyncIterator[Nodes]:
    async with LocalCluster() as cluster, AsyncExitStack() as stack:
        nodes = Nodes(cluster, [], [])
        for name in ("n1", "n2", "n3"):
            server = await start_grpc(cluster.node(name), "127.0.0.1", 0)
            stack.push_async_callback(server.stop, 0)
            channel = grpc.aio.insecure_channel(f"127.0.0.1:{server.port}")
            await stack.enter_async_context(channel)
            nodes.kv.append(kv_pb2_grpc.KVStub(channel))
            nodes.strong.append(strong_pb2_grpc.StrongKVStub(channel))
        yield nodes


def new_write(key: bytes = b"k") -> dict[str, Any]:
    return {"key": key, "operation_id": str(uuid4())}


def failure_of(error: Any) -> kv_pb2.FailureInfo:
    info = kv_pb2.FailureInfo()
    trailer = error.trailing_metadata()["grpc-status-details-bin"]
    Status.FromString(trailer).details[0].Unpack(info)
    return info


async def test_every_write_applies_once_and_is_never_denied(nodes: Nodes) -> None:
    counts = [kv_pb2.PartChange(path=[name], count=5) for name in "ab"]
    batch = [kv_pb2.BatchWrite(value=b"v", **new_write(b"batch"))]
    strong_batch = [strong_pb2.StrongPutRequest(table="ledger", value=b"v", **new_write(b"batch"))]
    writes: list[tuple[list[Any], str, Any]] = [
        (nodes.kv, "Put", kv_pb2.PutRequest(table="cart", value=b"v", **new_write())),
        (nodes.kv, "Put", kv_pb2.PutRequest(table="session", value=b"v", **new_write())),
        (nodes.kv, "Delete", kv_pb2.DeleteRequest(table="session", **new_write())),
        (nodes.kv, "Change", kv_pb2.ChangeRequest(table="document", changes=counts, **new_write())),
        (nodes.kv, "BatchPut", kv_pb2.BatchPutRequest(table="cart", writes=batch)),
        (
            nodes.strong,
            "Put",
            strong_pb2.StrongPutRequest(table="ledger", value=b"v", **new_write()),
        ),
        (nodes.strong, "BatchPut", strong_pb2.StrongBatchPutRequest(writes=strong_batch)),
    ]
    for stubs, method, request in (*writes, *reversed(writes)):
        await asyncio.gather(*[getattr(s, method)(request, timeout=TIMEOUT_S) for s in stubs])

    async def get(table: str, key: bytes) -> Any:
        return await nodes.kv[0].Get(kv_pb2.GetRequest(table=table, key=key), timeout=TIMEOUT_S)

    for key in (b"k", b"batch"):
        assert (await get("cart", key)).values == [b"v"]
        read = strong_pb2.StrongGetRequest(table="ledger", key=key)
        assert (await nodes.strong[0].Get(read, timeout=TIMEOUT_S)).version == 1
    assert not (await get("session", b"k")).found
    assert [field.counter for field in (await get("document", b"k")).fields] == [5, 5]

    await nodes.cluster.stop("n2")
    await nodes.cluster.stop("n3")
    for stubs, method, request in writes:
        if stubs is nodes.kv:
            request.w = 2
        try:
            response = await getattr(stubs[0], method)(request, timeout=TIMEOUT_S)
            failure = response.results[0].failure
        except grpc.aio.AioRpcError as error:
            failure = failure_of(error)
        assert failure.outcome == kv_pb2.OUTCOME_UNKNOWN, request


async def test_outcome_lookup_by_key(nodes: Nodes) -> None:
    applied, fenced = new_write(), new_write()
    await nodes.kv[0].Put(kv_pb2.PutRequest(table="cart", **applied), timeout=TIMEOUT_S)
    put = strong_pb2.StrongPutRequest(table="ledger", value=b"v", **applied)
    assert (await nodes.strong[0].Put(put, timeout=TIMEOUT_S)).operation_id == put.operation_id
    for stub, table in ((nodes.kv[1], "cart"), (nodes.strong[1], "ledger")):
        for write, outcome in (
            (applied, kv_pb2.OUTCOME_APPLIED),
            (fenced, kv_pb2.OUTCOME_NOT_APPLIED),
        ):
            lookup = kv_pb2.GetOutcomeRequest(table=table, **write)
            assert (await stub.GetOutcome(lookup, timeout=TIMEOUT_S)).outcome == outcome

    late = strong_pb2.StrongPutRequest(table="ledger", value=b"late", **fenced)
    assert not (await nodes.strong[2].Put(late, timeout=TIMEOUT_S)).applied
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await nodes.kv[2].Put(kv_pb2.PutRequest(table="cart", **fenced), timeout=TIMEOUT_S)
    assert failure_of(refused.value).code == kv_pb2.FAILURE_CODE_WRITE_TOO_OLD


async def test_another_request_under_a_used_key_is_refused(nodes: Nodes) -> None:
    put, change = kv_pb2.PutRequest, kv_pb2.ChangeRequest
    strong_put, increment = strong_pb2.StrongPutRequest, strong_pb2.StrongIncrementRequest
    paid = {"value": b"paid"}
    cases = [
        (nodes.kv, "cart", ("Put", put, paid), ("Put", put, {"value": b"shipped"})),
        (nodes.kv, "cart", ("Put", put, paid), ("Put", put, {**paid, "ttl_ms": 60_000})),
        (nodes.kv, "cart", ("Put", put, paid), ("Delete", kv_pb2.DeleteRequest, {})),
        (nodes.kv, "session", ("Put", put, paid), ("Put", put, {"value": b"shipped"})),
        (nodes.kv, "document", ("Change", change, {"count": 1}), ("Change", change, {"count": 2})),
        (nodes.strong, "ledger", ("Put", strong_put, paid), ("Put", strong_put, {"value": b"x"})),
        (
            nodes.strong,
            "ledger",
            ("Increment", increment, {"amount": 1, "codec": "json"}),
            ("Increment", increment, {"amount": 2, "codec": "json"}),
        ),
        (
            nodes.strong,
            "ledger",
            ("Increment", increment, {"amount": 1, "codec": "json"}),
            ("Put", strong_put, paid),
        ),
    ]
    for number, (stubs, table, first, second) in enumerate(cases):
        write = {"table": table, **new_write(b"%d" % number)}

        def send(stub: Any, call: Any, write: Any = write) -> Any:
            method, request, fields = call
            return getattr(stub, method)(request(**write, **fields), timeout=TIMEOUT_S)

        await send(stubs[0], first)
        with pytest.raises(grpc.aio.AioRpcError, match="another request") as refused:
            await send(stubs[1], second)
        assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT
        await send(stubs[2], first)
        found = await stubs[2].GetOutcome(kv_pb2.GetOutcomeRequest(**write), timeout=TIMEOUT_S)
        assert found.outcome == kv_pb2.OUTCOME_APPLIED


async def test_a_batch_refuses_only_the_write_with_a_used_key(nodes: Nodes) -> None:
    used = new_write()
    await nodes.kv[0].Put(kv_pb2.PutRequest(table="cart", value=b"v", **used), timeout=TIMEOUT_S)
    for value, is_refused in ((b"other", True), (b"v", False)):
        writes = [kv_pb2.BatchWrite(value=value, **each) for each in (used, new_write(b"new"))]
        batch = kv_pb2.BatchPutRequest(table="cart", writes=writes)
        results = (await nodes.kv[1].BatchPut(batch, timeout=TIMEOUT_S)).results
        assert [each.HasField("failure") for each in results] == [is_refused, False]
