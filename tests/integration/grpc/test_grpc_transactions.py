"""The gRPC Transactions service, beside a Python client on the same tables."""

from collections.abc import AsyncIterator
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import grpc
import pytest
from grpc_status import rpc_status

from dynamo.transactions.service import server
from dynamo.transactions.service.requests import Row
from dynamo.transactions.storage import retrying
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo_client import Database, connect
from dynamo_node import LocalCluster
from dynamo_node.api.grpc.transactions import servicer
from dynamo_node.api.servers import run_servers
from dynamo_node.transactions.store import NodeStore
from dynamo_protos import kv_pb2
from dynamo_protos import transactions_pb2 as pb
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

pytestmark = pytest.mark.slow

BY_AGE = {
    "name": "by-age",
    "partition": {"path": ["city"]},
    "sort": {"path": ["age"], "type": "number"},
}


@pytest.fixture
async def both() -> AsyncIterator[tuple[Any, Database]]:
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        me = cluster.config.node("n1")
        async with (
            run_servers(cluster.node("n1"), me),
            grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel,
        ):
            stub: Any = TransactionsStub(channel)
            spec = {"indexes": [BY_AGE], "change_log": True}
            await stub.CreateTable(pb.TxCreateTableRequest(table="people", spec=spec))
            yield stub, db


@pytest.mark.long
async def test_a_table_is_created_in_regions_and_moved() -> None:
    async with LocalCluster(1, regions="eu,us") as cluster, connect(cluster.seeds) as db:
        me = cluster.config.node("us1")
        async with (
            run_servers(cluster.node("us1"), me),
            grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel,
        ):
            stub: Any = TransactionsStub(channel)
            us, eu = (pb.TxRegion(name=each, replicas=1) for each in ("us", "eu"))
            assert (await stub.CreateTable(pb.TxCreateTableRequest(table="near"))).regions == [us]
            far = await stub.CreateTable(pb.TxCreateTableRequest(table="far", regions=[eu]))
            assert far.regions == [eu]
            moved = await stub.AlterTable(pb.TxAlterTableRequest(table="near", regions=[us, eu]))
            assert moved.regions == [us, eu]
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                await stub.AlterTable(
                    pb.TxAlterTableRequest(table="near", regions=[{"name": "us"}])
                )
            assert refusal.value.code() == grpc.StatusCode.INVALID_ARGUMENT
            db.transactions.use_nodes()
            assert await db.transactions.move_table("near", "eu:1") == ({"eu": 1}, False)


def name(key: str) -> dict[str, Any]:
    return {"table": "people", "key": key.encode()}


def person(**age: Any) -> dict[str, Any]:
    return {"map_value": {"fields": {"city": {"string_value": "Oslo"}, "age": age}}}


def write(*actions: Any, token: str = "") -> pb.TxWriteRequest:
    return pb.TxWriteRequest(actions=actions, token=token)


async def read_keys(method: Any, request: Any) -> list[bytes]:
    keys = []
    while True:
        page = await method(request)
        keys += [item.key for item in page.items]
        if not page.next_page_token:
            return keys
        request.page_token = page.next_page_token


async def refusal(call: Any) -> tuple[str, str]:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    info, status = kv_pb2.FailureInfo(), rpc_status.from_call(raised.value)  # type: ignore[arg-type]
    assert status is not None
    status.details[0].Unpack(info)
    return info.kind, status.message


async def test_values_survive_a_round_trip(both: tuple[Any, Database]) -> None:
    stub, db = both
    deep: Any = 1
    for _ in range(60):
        deep = {"next": deep}
    value = {
        "plain": [None, True, 0, -(1 << 63), (1 << 64) - 1, 0.5, "é", b"\xff", [], {}],
        "typed": [
            Decimal("19.90"),
            date(2030, 1, 2),
            datetime(2030, 1, 2, tzinfo=UTC),
            UUID(int=7),
        ],
        "keys": {1: "one"},
        "deep": deep,
        "long": [*range(2000)],
    }
    await db.transactions.table("people").put("a", value)
    item = await stub.Get(pb.TxGetRequest(item=name("a")))
    assert item.value.map_value.fields["typed"].list_value.values[0].decimal_value == "19.90"
    assert (await stub.Write(write({"item": name("b"), "put": item.value}))).committed
    assert await db.transactions.table("people").get("b") == value
    assert not (await stub.Get(pb.TxGetRequest(item=name("c")))).HasField("value")


async def test_conditions_and_tokens(both: tuple[Any, Database]) -> None:
    stub, _ = both
    first = write(
        *({"item": name(key), "put": person(int_value=30), "if_exists": False} for key in "ab"),
        token="t",
    )
    responses = [await stub.Write(first) for _ in range(2)]
    assert [(each.committed, each.replayed) for each in responses] == [(True, False), (True, True)]
    other = write({"item": name("a"), "delete": True}, token="t")
    assert (await refusal(stub.Write(other)))[0] == "token mismatch"

    a, _ = (await stub.Read(pb.TxReadRequest(items=[name("a"), name("b")]))).items
    for operator, is_true in (("OPERATOR_GT", False), ("OPERATOR_EQ", True)):
        test = {"path": ["age"], "operator": operator, "value": {"decimal_value": "30.0"}}
        response = await stub.Write(
            write(
                {"item": name("a"), "delete": True, "if_etag": a.etag, "return_old": True},
                {"item": name("b"), "check": True, "comparisons": [test]},
            )
        )
        assert response.committed == is_true
        assert [each.reason for each in response.results] == [0, 0 if is_true else 1]
    assert response.results[0].old == a.value
    stale = write({"item": name("a"), "put": a.value, "if_etag": a.etag})
    assert not (await stub.Write(stale)).committed


async def test_an_index_key_of_several_fields(both: tuple[Any, Database]) -> None:
    stub, db = both
    key = {"fields": [{"path": ["city"], "type": "string"}, BY_AGE["sort"]]}
    spec = pb.TxTableSpec(indexes=[{"name": "both", "partition": key}])
    created = await stub.CreateTable(pb.TxCreateTableRequest(table="wide", spec=spec))
    assert created.spec.indexes == spec.indexes
    for age in (7, 8):
        await db.transactions.table("wide").put(f"p{age}", {"city": "Oslo", "age": age})
    values = {"list_value": {"values": [{"string_value": "Oslo"}, {"int_value": 7}]}}
    request = pb.TxQueryRequest(table="wide", index="both", key=values)
    assert await read_keys(stub.Query, request) == [b"p7"]
    for bad in (key | {"path": ["city"]}, {"fields": [key, key]}, {"fields": [BY_AGE["sort"]]}):
        spec = pb.TxTableSpec(indexes=[{"name": "both", "partition": bad}])
        with pytest.raises(grpc.aio.AioRpcError) as refusal:
            await stub.CreateTable(pb.TxCreateTableRequest(table="bad", spec=spec))
        assert refusal.value.code() == grpc.StatusCode.INVALID_ARGUMENT


async def test_index_pages_and_the_log(both: tuple[Any, Database]) -> None:
    stub, db = both
    ages = [{"int_value": 9}, {"double_value": 9.5}, {"decimal_value": "10"}, {"int_value": 70}]
    await stub.Write(
        write(*({"item": name(f"p{at}"), "put": person(**age)} for at, age in enumerate(ages)))
    )
    request = pb.TxQueryRequest(
        table="people",
        index="by-age",
        key={"string_value": "Oslo"},
        bounds={"lt": ages[3]},
        limit=1,
    )
    keys = await read_keys(stub.Query, request)
    assert keys == [b"p0", b"p1", b"p2"]
    assert sorted(await read_keys(stub.Scan, pb.TxScanRequest(table="people"))) == [*keys, b"p3"]

    await db.transactions.sweep("people")
    (log,) = (await stub.ListLogs(pb.TxListLogsRequest(table="people"))).logs
    reads = [
        pb.TxReadLogRequest(table="people", log_id=log.id, shard=at) for at in range(log.shards)
    ]
    records = [record for read in reads for record in (await stub.ReadLog(read)).records]
    assert sorted((each.key, each.HasField("old")) for each in records) == [
        (key, False) for key in (*keys, b"p3")
    ]


async def test_bad_requests_name_the_field_and_change_nothing(both: tuple[Any, Database]) -> None:
    stub, _ = both
    good = {"item": name("good"), "put": {"int_value": 1}}
    for bad, field in (
        ({"item": name("a")}, "actions[1] needs"),
        ({"item": name("a"), "delete": False}, "actions[1] needs"),
        ({"item": name(""), "delete": True}, "actions[1].item"),
        ({"item": {"key": b"k"}, "delete": True}, "actions[1].item.table"),
        ({"item": name("a"), "put": {}}, "actions[1].put"),
        ({"item": name("a"), "put": {"decimal_value": "x"}}, "actions[1].put"),
        ({"item": name("a"), "put": {"msgpack_value": b"\xc1"}}, "actions[1].put"),
        ({"item": name("a"), "put": {"bytes_value": bytes(2 << 20)}}, "actions[1].put"),
        ({"item": name("a"), "put": person(bool_value=True)}, "actions[1]: the indexed field age"),
        ({"item": name("a"), "check": True, "comparisons": [{}]}, "comparisons[0].operator"),
    ):
        assert field in (await refusal(stub.Write(write(good, bad))))[1]
    assert not (await stub.Scan(pb.TxScanRequest(table="people"))).items
    sized, in_eu = {"path": ["until"], "bytes_max": 8}, pb.TxRegion(name="eu", replicas=1)
    for call, text in (
        (stub.Write(write()), "actions"),
        (stub.Query(pb.TxQueryRequest(table="people")), "key"),
        (stub.Scan(pb.TxScanRequest(table="people", page_token=b"x")), "page_token"),
        (stub.Scan(pb.TxScanRequest(table="people", segment=3)), "segment"),
        (stub.AlterTable(pb.TxAlterTableRequest(table="people")), "spec"),
        (stub.CreateTable(pb.TxCreateTableRequest(table="t", spec={"expiry": sized})), "bytes_max"),
        (stub.CreateTable(pb.TxCreateTableRequest(table="t", regions=[in_eu])), "region"),
        (stub.DropTable(pb.TxDropTableRequest(table="people", if_etag=b"old")), "etag"),
    ):
        assert text in (await refusal(call))[1]
    table = await stub.DescribeTable(pb.TxDescribeTableRequest(table="people"))
    alter = pb.TxAlterTableRequest(table="people", spec=table.spec, if_etag=table.etag)
    assert await stub.AlterTable(alter) == table


async def test_limits_are_checked_before_values_are_converted(both: tuple[Any, Database]) -> None:
    """Each request has an invalid value, which the node would meet if it began the work."""
    stub, _ = both
    invalid, path = {"decimal_value": "x"}, ["a"] * 129
    bad = {"item": name("a"), "put": invalid}
    compared = {"item": name("b"), "check": True, "comparisons": [{"path": path}]}
    large = {"item": name("b"), "put": {"bytes_value": bytes(1_000_000)}}
    packed = {"list_value": {"values": [invalid, *[{"msgpack_value": pack(bytes(600_000))}] * 2]}}
    long = pb.TxValue.FromString(b"\x32\x80\x80\x04" + b"\x0a\x00" * (1 << 15))  # a list of nulls
    long.list_value.values.add(decimal_value="x")
    create = pb.TxCreateTableRequest
    for call, text in (
        (stub.Write(write(bad, compared)), "actions[1].comparisons[0].path has 129"),
        (stub.Write(write(*[{**bad, "return_old": True}] * 9)), "return_old"),
        (stub.Write(write(*[large] * 9, bad)), "limit"),
        (stub.Write(write({"item": name("a"), "put": packed})), "limit"),
        (stub.Query(pb.TxQueryRequest(table="people", key=long)), "limit"),
        (stub.CreateTable(create(table="t", spec={"metadata": long})), "limit"),
        (stub.CreateTable(create(table="t", spec={"expiry": {"path": path}})), "129"),
    ):
        assert text in (await refusal(call))[1]


async def test_the_elements_of_all_values_are_counted_first(
    both: tuple[Any, Database], monkeypatch: pytest.MonkeyPatch
) -> None:
    stub, _ = both
    monkeypatch.setattr(servicer, "REQUEST_BYTES_MAX", 100)
    nulls = {"list_value": {"values": [{}] * 10}}
    for value in nulls, {"map_value": {"fields": {"nested": nulls}}}:
        operands = [{"decimal_value": "x"}, *[value] * 12]
        comparisons = [{"operator": 1, "value": each} for each in operands]
        action = {"item": name("a"), "check": True, "comparisons": comparisons}
        assert "limit is 100" in (await refusal(stub.Write(write(action))))[1]
    large = {"list_value": {"values": [{"double_value": 0.5}] * 50}}
    assert (await stub.Write(write({"item": name("a"), "put": large}))).committed


async def test_an_empty_page_has_a_token(
    both: tuple[Any, Database], monkeypatch: pytest.MonkeyPatch
) -> None:
    stub, db = both
    people, names = db.transactions.table("people"), [f"{number:03}" for number in range(300)]
    await people.batch_put([("k", 1, None, name) for name in names])
    await people.batch_delete([("k", name) for name in names[:-1]])

    async def keep_first(call: object, page: object, *_: object) -> object:
        return page

    monkeypatch.setattr(retrying, "EMPTY_PAGE_MS", 0)
    monkeypatch.setattr(server._Call, "_fill_page", keep_first)
    query = pb.TxQueryRequest(table="people", key={"string_value": "k"})
    for call, request in (stub.Query, query), (stub.Scan, pb.TxScanRequest(table="people")):
        assert not (await call(request)).items
        assert await read_keys(call, request) == [b"k"]


async def test_a_page_token_continues_only_its_own_request(both: tuple[Any, Database]) -> None:
    stub, db = both
    value = {"city": "Oslo", "age": 1}
    await db.transactions.table("people").batch_put(
        [(k, value, None, s) for k in "ab" for s in "12"]
    )

    def query(key: str, **fields: Any) -> pb.TxQueryRequest:
        return pb.TxQueryRequest(table="people", key={"string_value": key}, **fields)

    token = (await stub.Query(query("a", limit=1))).next_page_token
    scanned = (await stub.Scan(pb.TxScanRequest(table="people", limit=1))).next_page_token
    for call in (
        stub.Query(query("b", page_token=token)),
        stub.Query(query("Oslo", index="by-age", page_token=token)),
        stub.Scan(pb.TxScanRequest(table="people", page_token=token)),
        stub.Scan(pb.TxScanRequest(table="people", segments=2, page_token=scanned)),
    ):
        assert "page_token is from another" in (await refusal(call))[1]
    for same in token, pack(unpack(token, Row)):  # as release 0.3.0 reads and writes it
        page = await stub.Query(query("a", page_token=same))
        assert [item.sort_key for item in page.items] == [b"2"]


async def test_a_page_token_is_refused_in_another_life_of_its_table(
    both: tuple[Any, Database],
) -> None:
    stub, _ = both
    await stub.Write(write(*({"item": name(key), "put": {"int_value": 1}} for key in "ab")))
    request = pb.TxScanRequest(table="people", limit=1)
    request.page_token = (await stub.Scan(request)).next_page_token
    assert len((await stub.Scan(request)).items) == 1
    await stub.DropTable(pb.TxDropTableRequest(table="people"))
    await stub.CreateTable(pb.TxCreateTableRequest(table="people"))
    assert "start the scan again" in (await refusal(stub.Scan(request)))[1]


async def test_an_expired_item_is_missing_before_it_is_deleted(
    both: tuple[Any, Database], monkeypatch: pytest.MonkeyPatch
) -> None:
    stub, db = both
    monkeypatch.setattr(NodeStore, "deletion_ms", lambda _: 0)
    spec = {"indexes": [BY_AGE], "expiry": {"path": ["age"], "type": "number"}}
    await stub.CreateTable(pb.TxCreateTableRequest(table="tokens", spec=spec))
    old, new = ({"table": "tokens", "key": key} for key in (b"old", b"new"))
    for item, left_s in (old, -60), (new, 3600):
        value = person(int_value=db.time_ms() // 1000 + left_s)
        await stub.Write(write({"item": item, "put": value}))
    assert not (await stub.Get(pb.TxGetRequest(item=old))).HasField("value")
    read = await stub.Read(pb.TxReadRequest(items=[old, new]))
    assert [each.HasField("value") for each in read.items] == [False, True]
    query = pb.TxQueryRequest(table="tokens", key={"string_value": "old"})
    assert await read_keys(stub.Query, query) == []
    for index in "", "by-age":
        assert await read_keys(stub.Scan, pb.TxScanRequest(table="tokens", index=index)) == [b"new"]
    assert await db.transactions.table("tokens")._show_expired().get("old")
    assert not (await stub.Write(write({"item": old, "check": True, "if_exists": True}))).committed
    put = {"item": old, "put": value, "if_exists": False, "return_old": True}
    response = await stub.Write(write(put))
    assert (response.committed, response.results[0].HasField("old")) == (True, False)
