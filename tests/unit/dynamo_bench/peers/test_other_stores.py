"""Other stores are asked for what was promised of them, in turn with ours."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from threading import Thread
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from dynamo_bench.harness.measure import Figures
from dynamo_bench.other_stores import cassandra, comparison, dynamodb, redis
from dynamo_bench.other_stores.comparison import (
    Plan,
    Turn,
    compare,
    figures_table,
    open_all,
    page_of,
)
from dynamo_bench.other_stores.peer import Absent, Peer, Wanted, client, program

PLAN = Plan(rounds=2, seconds=0.001, keys=6, value_bytes=10, in_flight=2, settle_s=0)


def peer(name: str, diary: list[str]) -> Peer:
    async def get(key: bytes) -> None:
        diary.append(f"{name} get")

    async def put(key: bytes, value: bytes) -> None:
        assert len(value) == PLAN.value_bytes
        diary.append(f"{name} put {key.decode()}")

    return Peer(name, "it is on disk", "one", "nothing", get, put)


async def test_stores_are_measured_in_turn() -> None:
    diary: list[str] = []
    steps: list[str] = []
    found = await compare([peer("a", diary), peer("b", diary)], PLAN, steps.append)
    assert steps == [
        f"round {n}/2, {what}, {name}" for n in (1, 2) for what in ("put", "get") for name in "ab"
    ]
    assert [len(of[what]) for of in found.values() for what in ("put", "get")] == [2] * 4


async def test_what_is_absent_is_named_with_how_to_install_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def opened(stack: AsyncExitStack, wanted: Wanted) -> Peer:
        client("no_such_client.at_all")
        raise AssertionError("it is there")

    monkeypatch.setitem(comparison.ADAPTERS, "redis", opened)
    async with AsyncExitStack() as stack:
        names = ["redis", "cassandra", "dynamodb"]
        peers, absent = await open_all(stack, names, Wanted(tmp_path, 1), PLAN, lambda _: None)
    assert peers == []
    assert absent["redis"] == (
        "the client no_such_client is missing: pip install 'dynamo-kv[peers]'"
    )
    assert "--cassandra" in absent["cassandra"]
    assert "--dynamodb" in absent["dynamodb"]
    with pytest.raises(Absent, match="apt-get install some-server"):
        program("no-such-program", "some-server")


async def test_a_store_that_does_not_serve_is_stopped_and_named_and_the_others_are_filled(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    diary: list[str] = []

    async def unreachable(stack: AsyncExitStack, wanted: Wanted) -> Peer:
        stack.callback(diary.append, "given up")
        raise LookupError("no host")

    async def well(stack: AsyncExitStack, wanted: Wanted) -> Peer:
        stack.callback(diary.append, "stopped")
        return peer("a", diary)

    monkeypatch.setattr(comparison, "ADAPTERS", {"far": unreachable, "a": well})
    async with AsyncExitStack() as stack:
        (_,), absent = await open_all(stack, ["far", "a"], Wanted(tmp_path, 1), PLAN, print)
        assert diary == ["given up", *(f"a put item{number}" for number in range(6))]
    assert diary[-1] == "stopped"
    assert absent == {"far": "it does not serve: LookupError: no host"}


def test_the_page_says_what_was_chosen_and_what_the_client_took() -> None:
    figures = [Turn(Figures(98, 2.0, 1.0, 2.0, 3.0, {"TimeoutError": 2}), client_s=0.5)]
    found = {"a": {"put": figures, "get": figures}}
    assert figures_table(found, PLAN).rows[0] == ["put", "a", 49, 1, 2, 2, 0.25, 5000]
    machine = {"date": "2026-01-02T03", "cores": 2, "processor": "x", "load_average": [0.1]}
    page = page_of(found, [peer("a", [])], {"etcd": "etcd is missing"}, PLAN, machine)
    assert "| a | it is on disk | one | nothing |" in page
    assert "- Not compared: etcd: etcd is missing" in page


class Pipeline:
    """Of a Redis with so many replicas that answer."""

    def __init__(self, replicas: int) -> None:
        self.replicas, self.said = replicas, list[tuple[Any, ...]]()

    def pipeline(self, *, transaction: bool) -> "Pipeline":
        assert not transaction, "WAIT does not wait in one"
        return self

    def set(self, *said: Any) -> None:
        self.said.append(("SET", *said))

    def execute_command(self, *said: Any) -> None:
        self.said.append(said)

    async def execute(self) -> list[Any]:
        return [True, self.replicas]


async def test_a_write_to_redis_waits_for_a_replica() -> None:
    primary = Pipeline(1)
    await redis.written(primary, b"k", b"v", 1)
    assert [said[:3] for said in primary.said] == [("SET", b"k", b"v"), ("WAIT", 1, 2500)]
    with pytest.raises(redis.NotReplicated, match="0 of 1"):
        await redis.written(Pipeline(0), b"k", b"v", 1)


class Response:
    """Of Cassandra's driver: it calls back from a thread of its own."""

    def __init__(self, answer: object) -> None:
        self._answer = answer

    def add_callbacks(self, good: Callable[[Any], None], bad: Callable[[Any], None]) -> None:
        call = bad if isinstance(self._answer, Exception) else good
        Thread(target=call, args=(self._answer,)).start()


class Session:
    """Of a Cassandra in memory."""

    def __init__(self) -> None:
        self.said: list[str] = []
        self.items: dict[bytes, bytes] = {}

    def prepare(self, text: str) -> SimpleNamespace:
        return SimpleNamespace(text=text, consistency_level=None)

    def execute_async(self, statement: Any, values: Sequence[bytes] = ()) -> Response:
        if isinstance(statement, str):
            self.said.append(statement)
            return Response([SimpleNamespace(value="group")])
        if statement.consistency_level != "quorum":
            return Response(PermissionError("not a quorum"))
        if statement.text.startswith("INSERT"):
            self.items[values[0]] = values[1]
            return Response(None)
        return Response(self.items[values[0]])


async def test_cassandra_is_asked_for_quorums(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    session, asked = Session(), []
    nodes = [SimpleNamespace(release_version="5.0")] * 3

    class Cluster:
        metadata = SimpleNamespace(all_hosts=lambda: nodes)

        def __init__(self, hosts: list[str], port: int) -> None:
            asked.append((hosts, port))

        def connect(self) -> Session:
            return session

        def shutdown(self) -> None:
            asked.append("shutdown")

    package, driver = ModuleType("cassandra"), ModuleType("cassandra.cluster")
    package.ConsistencyLevel = SimpleNamespace(QUORUM="quorum")  # type: ignore[attr-defined]
    driver.Cluster = Cluster  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "cassandra", package)
    monkeypatch.setitem(sys.modules, "cassandra.cluster", driver)
    async with AsyncExitStack() as stack:
        there = await cassandra.opened(stack, Wanted(tmp_path, 1, cassandra="one:9999,two"))
        await there.put(b"k", b"v")
        assert await there.get(b"k") == b"v"
    assert asked == [(["one", "two"], 9999), "shutdown"]
    assert "'replication_factor': 3" in session.said[0]
    assert "commitlog_sync: group" in there.writes
    nodes.pop()
    with pytest.raises(Absent, match="this cluster has 2"):
        await cassandra.opened(AsyncExitStack(), Wanted(tmp_path, 1, cassandra="one"))


async def test_an_error_of_cassandras_driver_is_raised() -> None:
    with pytest.raises(PermissionError):
        await asyncio.wait_for(cassandra.answer(Response(PermissionError())), 5)


class Endpoint:
    """Speaks as DynamoDB does; its table is active at the second look."""

    def __init__(self) -> None:
        self.looks, self.tables = 0, list[str]()
        self.items: dict[bytes, Any] = {}

    async def __aenter__(self) -> "Endpoint":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.tables.clear()

    async def list_tables(self) -> dict[str, Any]:
        return {"TableNames": self.tables}

    async def create_table(self, **said: Any) -> None:
        self.tables.append(said["TableName"])

    async def describe_table(self, **_: str) -> dict[str, Any]:
        self.looks += 1
        return {"Table": {"TableStatus": "ACTIVE" if self.looks > 1 else "CREATING"}}

    async def put_item(self, **said: Any) -> None:
        self.items[said["Item"]["key"]["B"]] = said["Item"]

    async def get_item(self, **said: Any) -> Any:
        assert said["ConsistentRead"]
        return self.items[said["Key"]["key"]["B"]]


async def test_an_endpoint_of_dynamodb_is_read_consistently(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    endpoint = Endpoint()
    session = SimpleNamespace(create_client=lambda *_, **__: endpoint)
    modules = {
        "aiobotocore.session": SimpleNamespace(get_session=lambda: session),
        "aiobotocore.config": SimpleNamespace(AioConfig=dict),
    }
    monkeypatch.setattr(dynamodb, "client", modules.__getitem__)
    async with AsyncExitStack() as stack:
        there = await dynamodb.opened(stack, Wanted(tmp_path, 1, dynamodb="http://here"))
        await there.put(b"k", b"v")
        assert await there.get(b"k") == {"key": {"B": b"k"}, "value": {"B": b"v"}}
