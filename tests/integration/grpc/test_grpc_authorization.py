"""The allow/deny matrix of every RPC and pipeline operation, revocation and rate limits."""

from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest
from clusters.secure_cluster import SecureCluster, secure_cluster
from google.protobuf import descriptor_pool, message_factory
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped]
from grpc import StatusCode
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_status import rpc_status

from dynamo.errors import Code, Failure
from dynamo_client import AccessKey
from dynamo_node.api.grpc.server import add_services
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.servers import run_servers
from dynamo_node.api.service import ApiService
from dynamo_protos import kv_pb2, kv_pb2_grpc, pipeline_pb2, pipeline_pb2_grpc
from dynamo_protos import transactions_pb2 as tx
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("grpc_library")]

TIMEOUT_S = 15
LEVELS = ("public", "user", "read", "write", "admin")
NEEDS = {
    "grpc.health.v1.Health.Check": "public",
    "grpc.health.v1.Health.List": "public",
    "grpc.health.v1.Health.Watch": "public",
    "grpc.reflection.v1alpha.ServerReflection.ServerReflectionInfo": "public",
    "dynamo.v1.KV.Get": "read",
    "dynamo.v1.KV.BatchGet": "read",
    "dynamo.v1.KV.Query": "read",
    "dynamo.v1.KV.Scan": "read",
    "dynamo.v1.KV.Watch": "read",
    "dynamo.v1.KV.Put": "write",
    "dynamo.v1.KV.BatchPut": "write",
    "dynamo.v1.KV.BatchDelete": "write",
    "dynamo.v1.KV.Delete": "write",
    "dynamo.v1.KV.Change": "write",
    "dynamo.v1.KV.Touch": "write",
    "dynamo.v1.KV.GetOutcome": "write",
    "dynamo.v1.StrongKV.Get": "read",
    "dynamo.v1.StrongKV.BatchGet": "read",
    "dynamo.v1.StrongKV.Put": "write",
    "dynamo.v1.StrongKV.BatchPut": "write",
    "dynamo.v1.StrongKV.Increment": "write",
    "dynamo.v1.StrongKV.Touch": "write",
    "dynamo.v1.StrongKV.GetOutcome": "write",
    "dynamo.v1.Tables.List": "user",
    "dynamo.v1.Tables.Describe": "user",
    "dynamo.v1.Tables.DescribeCluster": "user",
    "dynamo.v1.Tables.Create": "admin",
    "dynamo.v1.Tables.Alter": "admin",
    "dynamo.v1.Tables.Drop": "admin",
    "dynamo.v1.Transactions.ListTables": "user",
    "dynamo.v1.Transactions.CreateTable": "admin",
    "dynamo.v1.Transactions.DescribeTable": "read",
    "dynamo.v1.Transactions.Get": "read",
    "dynamo.v1.Transactions.Read": "read",
    "dynamo.v1.Transactions.Write": "write",
    "dynamo.v1.Transactions.Query": "read",
    "dynamo.v1.Transactions.Scan": "read",
    "dynamo.v1.Transactions.ListLogs": "read",
    "dynamo.v1.Transactions.ReadLog": "read",
    "dynamo.v1.Transactions.AlterTable": "admin",
    "dynamo.v1.Transactions.DropTable": "admin",
    "dynamo.v1.Pipeline.Execute": "user",
    "get": "read",
    "put": "write",
    "delete": "write",
    "change": "write",
    "touch": "write",
    "strong_get": "read",
    "strong_put": "write",
    "strong_increment": "write",
    "strong_touch": "write",
}
"""The least that each RPC and each operation of the pipeline needs. Add new ones here."""
OPERATIONS = pipeline_pb2.Operation.DESCRIPTOR.fields_by_name
DENIALS = {
    kv_pb2.FAILURE_CODE_UNAUTHENTICATED: StatusCode.UNAUTHENTICATED,
    kv_pb2.FAILURE_CODE_PERMISSION_DENIED: StatusCode.PERMISSION_DENIED,
}


class MethodList:
    """Stands in for a server, to learn which methods the node registers."""

    def __init__(self) -> None:
        self.names: list[str] = []

    def add_registered_method_handlers(self, service: str, methods: dict[str, Any]) -> None:
        self.names += [f"{service}.{name}" for name in methods]

    def add_generic_rpc_handlers(self, handlers: Any) -> None:
        pass


@asynccontextmanager
async def serving() -> AsyncIterator[tuple[SecureCluster, grpc.aio.Channel]]:
    async with secure_cluster() as cluster:
        me = cluster.config.node("n1")
        async with run_servers(cluster.node("n1"), me), open_channel(cluster) as channel:
            yield cluster, channel


def open_channel(cluster: SecureCluster, user: str = "") -> grpc.aio.Channel:
    tls = cluster.client_tls(user) if user else cluster.ca_only
    files = [Path(file).read_bytes() if file else None for file in (tls.ca, tls.key, tls.cert)]
    port = cluster.config.node("n1").grpc_port
    return grpc.aio.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(*files))


def bearer(key: AccessKey | None) -> dict[str, Any]:
    metadata = [("authorization", f"Bearer {key.reveal()}")] if key else []
    return {"metadata": metadata, "timeout": TIMEOUT_S}


def fill(request: Any, name: str) -> Any:
    """Address a request, and the one item of a batch, to a table of the right kind."""
    table = "ledger" if "strong" in name.lower() else "cart"
    values = {
        "table": "document" if name.lower().endswith("change") else table,
        "name": "cart" if name.endswith("Describe") else "extra",
        "key": b"k",
        "value": b"v",
        "ttl_ms": 60_000,
        "count": 1,
        "operation_id": "lookup" if name.endswith("Outcome") else "",
    }
    fields = dict(request.DESCRIPTOR.fields_by_name)
    for field in fields.keys() & values.keys():
        setattr(request, field, values[field])
    for field in fields.keys() & {"items", "writes"}:
        fill(getattr(request, field).add(), name)
    if "must_exist" in fields:
        request.key, request.codec = b"number", "json"
    if name.endswith("Alter"):
        request.fields.ttl = "1h"
    return request


def fill_transactional(request: Any, name: str, log_id: str) -> Any:
    """Address a request to the transactional table `accounts`, or create and drop `spare`."""
    item = {"table": "accounts", "key": b"k"}
    values = {
        "table": "spare" if name.endswith(("CreateTable", "DropTable")) else "accounts",
        "item": item,
        "items": [item],
        "actions": [{"item": item, "delete": True}],
        "key": {"string_value": "k"},
        "log_id": log_id,
        "spec": {"change_log": True},
    }
    fields = request.DESCRIPTOR.fields_by_name
    return type(request)(**{name: value for name, value in values.items() if name in fields})


def find_denial(message: Any) -> StatusCode:
    """Return the status of a denial among a response's per-item results, or OK."""
    if isinstance(message, kv_pb2.FailureInfo):
        return DENIALS.get(message.code, StatusCode.INVALID_ARGUMENT)
    for field, value in message.ListFields():
        if field.name in ("results", "failure", "error"):
            return find_denial(value[0] if field.name == "results" else value)
    return StatusCode.OK


async def call(
    channel: grpc.aio.Channel, name: str, key: AccessKey | None, log_id: str = ""
) -> StatusCode:
    """Call an RPC, or the pipeline with one operation, and read the first response."""
    full_name = "dynamo.v1.Pipeline.Execute" if name in OPERATIONS else name
    method = descriptor_pool.Default().FindMethodByName(full_name)
    empty = message_factory.GetMessageClass(method.input_type)()
    is_transactional = ".Transactions." in name
    request = fill_transactional(empty, name, log_id) if is_transactional else fill(empty, name)
    if name in OPERATIONS:
        fill(getattr(request.operations.add(), name), name)
    response_type: Any = message_factory.GetMessageClass(method.output_type)
    path = f"/{method.containing_service.full_name}/{method.name}"
    send = channel.unary_stream(path, type(request).SerializeToString, response_type.FromString)
    stream = send(request, **bearer(key))
    try:
        return find_denial(await stream.read())
    except grpc.aio.AioRpcError as error:
        return error.code()
    finally:
        stream.cancel()


async def read_keys(watch: Any, count: int) -> set[bytes]:
    seen: set[bytes] = set()
    while len(seen) < count:
        seen.update(item.key for item in (await watch.read()).items)
    return seen


async def test_each_rpc_is_allowed_from_exactly_its_level() -> None:
    async with serving() as (cluster, channel):
        methods = MethodList()
        add_services(methods, ApiService(cluster.node("n1"), OperationIds(1, 500, int), 1))
        assert NEEDS.keys() == {*methods.names, *OPERATIONS}, "list every RPC in NEEDS"
        (log,) = (await cluster.root.transactions.create_table("accounts", change_log=True)).logs
        keys: dict[str, AccessKey | None] = {"public": None}
        keys["user"] = await cluster.add_user("user", ("admin", "session", ""))
        for level in LEVELS[2:]:
            tables = ("cart", "ledger", "document", "extra", "accounts", "spare")
            keys[level] = await cluster.add_user(level, *[(level, table, "") for table in tables])
        for level, key in keys.items():
            denied = StatusCode.PERMISSION_DENIED if key else StatusCode.UNAUTHENTICATED
            assert {name: await call(channel, name, key, log.id) for name in NEEDS} == {
                name: StatusCode.OK if LEVELS.index(level) >= LEVELS.index(needed) else denied
                for name, needed in NEEDS.items()
            }, level


async def test_the_health_list_agrees_with_each_check() -> None:
    async with serving() as (_, channel):
        health = health_pb2_grpc.HealthStub(channel)
        listed = (await health.List(health_pb2.HealthListRequest(), timeout=TIMEOUT_S)).statuses
        assert {"", "liveness", "dynamo.v1.KV"} <= listed.keys()
        for name, status in listed.items():
            assert await health.Check(health_pb2.HealthCheckRequest(service=name)) == status


async def test_certificates_and_authorization_headers() -> None:
    async with serving() as (cluster, channel):
        key = await cluster.add_user("alice", ("read", "cart", ""))
        for user, code in (("alice", StatusCode.OK), ("nobody", StatusCode.UNAUTHENTICATED)):
            async with open_channel(cluster, user) as own:
                assert await call(own, "dynamo.v1.KV.Get", None) is code
        get, request = kv_pb2_grpc.KVStub(channel).Get, kv_pb2.GetRequest(table="cart", key=b"k")
        basic = f"Basic {b64encode(key.reveal().encode()).decode()}"
        await get(request, metadata=[("authorization", basic)], timeout=TIMEOUT_S)
        for header in (key.reveal(), "Bearer", f"Basic {key.reveal()}", f"Bearer {key.secret}"):
            with pytest.raises(grpc.aio.AioRpcError) as raised:
                await get(request, metadata=[("authorization", header)], timeout=TIMEOUT_S)
            assert raised.value.code() is StatusCode.UNAUTHENTICATED
            assert key.secret not in repr(raised.value)


@pytest.mark.parametrize("compression", [grpc.Compression.NoCompression, grpc.Compression.Gzip])
async def test_large_messages_need_valid_credentials(compression: grpc.Compression) -> None:
    """A health watch is public and holds its request for as long as it lasts."""
    async with serving() as (cluster, channel):
        watch = health_pb2_grpc.HealthStub(channel).Watch
        request = health_pb2.HealthCheckRequest(service="x" * (1 << 20))
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await watch(request, compression=compression, **bearer(None)).read()
        assert raised.value.code() is StatusCode.UNAUTHENTICATED
        key = await cluster.add_user("alice", ("write", "cart", ""))
        put = kv_pb2.PutRequest(table="cart", key=b"k", value=bytes(1 << 19))
        await kv_pb2_grpc.KVStub(channel).Put(put, compression=compression, **bearer(key))


async def test_open_streams_follow_prefixes_and_revocations() -> None:
    async with serving() as (cluster, channel):
        key = await cluster.add_user("alice", ("write", "cart", "eu/"))
        watch = kv_pb2_grpc.KVStub(channel).Watch(kv_pb2.WatchRequest(table="cart"), **bearer(key))
        await watch.read()
        await cluster.root.table("cart").put("us/1", "hidden")
        pipeline = pipeline_pb2_grpc.PipelineStub(channel).Execute(**bearer(key))
        request = pipeline_pb2.PipelineRequest()
        for name in (b"eu/1", b"us/2", b"eu/2"):
            request.operations.add(put=kv_pb2.PutRequest(table="cart", key=name, value=b"v"))

        async def execute() -> list[int]:
            await pipeline.write(request)
            return [result.error.status for result in (await pipeline.read()).results]

        assert await execute() == [0, StatusCode.PERMISSION_DENIED.value[0], 0]
        assert not (await cluster.root.table("cart").get("us/2")).found
        assert await read_keys(watch, 2) == {b"eu/1", b"eu/2"}

        await cluster.root.security.revoke_key(key)
        assert await execute() == [StatusCode.UNAUTHENTICATED.value[0]] * 3
        await cluster.root.table("cart").put("eu/3", "too late")
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await read_keys(watch, 1)
        assert raised.value.code() is StatusCode.UNAUTHENTICATED
        pipeline.cancel()


async def test_a_rate_limit_has_a_retry_delay_and_does_not_starve_a_watch() -> None:
    async with serving() as (cluster, channel):
        key, stub = await cluster.add_user("alice", ("read", "*", "")), kv_pb2_grpc.KVStub(channel)
        watch = stub.Watch(kv_pb2.WatchRequest(table="cart"), **bearer(key))
        await watch.read()
        await cluster.root.security.limit_user("alice", 50)
        await cluster.root.table("cart").batch_put([(f"k{number}", 1) for number in range(70)])
        assert len(await read_keys(watch, 70)) == 70
        watch.cancel()

        await cluster.root.security.limit_user("alice", None)
        await cluster.root.security.limit_table("session", 1)
        items = [kv_pb2.ItemName(key=b"%d" % number) for number in range(100)]
        await stub.BatchGet(kv_pb2.BatchGetRequest(table="session", items=items), **bearer(key))
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await stub.Get(kv_pb2.GetRequest(table="session", key=b"k"), **bearer(key))
        assert raised.value.code() is StatusCode.RESOURCE_EXHAUSTED
        failure, retry = kv_pb2.FailureInfo(), RetryInfo()
        details = rpc_status.from_call(raised.value).details
        assert details[0].Unpack(failure)
        assert details[1].Unpack(retry)
        assert failure.code == kv_pb2.FAILURE_CODE_RATE_LIMITED
        assert 0 < failure.retry_after_ms == retry.retry_delay.ToMilliseconds() <= 100_000


@pytest.mark.parametrize("table", ["session", "cart"])
async def test_a_delete_takes_one_token(table: str) -> None:
    async with serving() as (cluster, channel):
        key, stub = await cluster.add_user("alice", ("write", "*", "")), kv_pb2_grpc.KVStub(channel)
        guard, tokens = cluster.node("n1").guard, 0

        def charge(costs: Any, now_ms: float) -> Failure | None:
            """A bucket that only the test refills."""
            nonlocal tokens
            if tokens < 1:
                return Failure(Code.RATE_LIMITED, "no token", retry_after_ms=50)
            tokens -= sum(count for _, count in costs)
            return None

        await cluster.root.security.limit_table(table, 1)
        guard.charge, tokens = charge, 7
        items = [{"key": b"%d" % number} for number in range(3)]
        delete = kv_pb2.DeleteRequest(table=table, key=b"k")
        await stub.Delete(delete, **bearer(key))
        batch = kv_pb2.BatchDeleteRequest(table=table, items=items)
        results = (await stub.BatchDelete(batch, **bearer(key))).results
        assert [each.HasField("deleted") for each in results] == [True] * 3

        operations = [{"delete": {"table": table, **item}} for item in items]
        pipeline = pipeline_pb2_grpc.PipelineStub(channel).Execute(**bearer(key))
        for field in "delete", "error":
            await pipeline.write(pipeline_pb2.PipelineRequest(operations=operations))
            assert [each.HasField(field) for each in (await pipeline.read()).results] == [True] * 3
            assert tokens == 0
        pipeline.cancel()
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await stub.Delete(delete, **bearer(key))
        assert raised.value.code() is StatusCode.RESOURCE_EXHAUSTED


async def test_a_transactional_caller_is_admitted_once_and_before_conversion() -> None:
    async with serving() as (cluster, channel):
        await cluster.root.transactions.create_table("accounts")
        alice = await cluster.add_user("alice", ("write", "*", ""))
        bob = await cluster.add_user("bob", ("read", "cart", ""))
        stub: Any = TransactionsStub(channel)
        guard, tokens = cluster.node("n1").guard, 2

        def charge(costs: Any, now_ms: float) -> Failure | None:
            nonlocal tokens
            if tokens < 1:
                return Failure(Code.RATE_LIMITED, "no token", retry_after_ms=50)
            tokens -= sum(count for _, count in costs)
            return None

        def list_calls(value: Any) -> list[tuple[Any, Any]]:
            action = {"item": {"table": "accounts", "key": b"k"}, "put": value}
            key, bounds = {"string_value": "k"}, {"ge": value}
            return [
                (stub.Write, tx.TxWriteRequest(actions=[action])),
                (stub.Query, tx.TxQueryRequest(table="accounts", key=key, bounds=bounds)),
            ]

        await cluster.root.security.limit_table("accounts", 1)
        guard.charge = charge
        for method, request in list_calls({"string_value": "v"}):
            await method(request, **bearer(alice))
        assert tokens == 0
        for method, request in list_calls({"decimal_value": "invalid"}):
            for user, status in (alice, "RESOURCE_EXHAUSTED"), (bob, "PERMISSION_DENIED"):
                with pytest.raises(grpc.aio.AioRpcError, match=status):
                    await method(request, **bearer(user))


async def test_counts_are_checked_before_the_elements() -> None:
    """Each request has another fault, which the node would meet first if it began the work."""
    async with serving() as (cluster, channel):
        key, stub = await cluster.add_user("alice", ("write", "*", "")), kv_pb2_grpc.KVStub(channel)
        many = [{}] * 1001
        for method, request in (
            (stub.BatchGet, kv_pb2.BatchGetRequest(table="none", items=many)),
            (stub.BatchPut, kv_pb2.BatchPutRequest(table="none", writes=many)),
            (stub.BatchDelete, kv_pb2.BatchDeleteRequest(table="none", items=many)),
            (stub.Change, kv_pb2.ChangeRequest(table="none", changes=many)),
            (stub.Change, kv_pb2.ChangeRequest(table="none", path=["a"] * 1001)),
        ):
            with pytest.raises(grpc.aio.AioRpcError, match=r"(?s)INVALID_ARGUMENT.* 1001"):
                await method(request, **bearer(key))
