"""The store comparison and its adapters, against fake clients."""

import asyncio
import os
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from threading import Thread
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from dynamo.toolkit.process.extras import format_install_line
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.performance.other_stores import cassandra, comparison, dynamodb, redis
from dynamo_bench.performance.other_stores.adapter import (
    AdapterOptions,
    Batching,
    StoreAdapter,
    StoreUnavailable,
    find_program,
    import_client,
)
from dynamo_bench.performance.other_stores.comparison import (
    LoadShape,
    StoreComparisonPlan,
    StoreSample,
    compare,
    open_all,
)
from dynamo_bench.performance.other_stores.report import (
    build_json,
    build_tables,
    describe_method,
    write_section,
)
from dynamo_client import connect
from dynamo_ddb.gateway import Listener, running_gateway
from dynamo_node import LocalCluster

MACHINE = {"cores": 2, "processor": "x", "python": "3.11"}
PLAN = StoreComparisonPlan(rounds=2, seconds=0.001, keys=6, value_bytes=10, in_flight=2, settle_s=0)


def peer(name: str, events: list[str]) -> StoreAdapter:
    async def get(key: bytes) -> None:
        events.append(f"{name} get")

    async def put(key: bytes, value: bytes) -> None:
        assert len(value) == PLAN.value_bytes
        events.append(f"{name} put {key.decode()}")

    return StoreAdapter(name, "it is on disk", "one", "nothing", get, put)


@pytest.mark.usefixtures("counted_time")
async def test_stores_are_measured_in_turn() -> None:
    events: list[str] = []
    steps: list[str] = []
    results = await compare([peer("a", events), peer("b", events)], PLAN, steps.append)
    order = [f"{workload}, {name}" for workload in ("put", "get") for name in "ab"]
    assert steps[:4] == [f"round 1/2, {step}" for step in order]
    assert steps[4:] == [f"round 2/2, {step}" for step in reversed(order)]
    for by_workload in results.values():
        assert [len(by_workload[name][LoadShape(1, 2)]) for name in ("put", "get")] == [2, 2]


@pytest.mark.usefixtures("counted_time")
async def test_batches_count_every_operation_and_repeat_no_key() -> None:
    batches: list[Sequence[bytes]] = []

    async def record(keys: Sequence[bytes], value: bytes = b"") -> None:
        batches.append(keys)

    store = peer("a", [])._replace(batching=Batching("lists", record, record), pids=[os.getpid()])
    plan = PLAN._replace(rounds=1, seconds=0.05, keys=40, workloads=["ycsb-a"])
    samples = (await compare([store], plan, print))["a"]["ycsb-a"]
    assert list(samples) == [LoadShape(1, 2), LoadShape(32, 4)]
    (sample,) = samples[LoadShape(32, 4)]
    assert sample.stats.operations == sum(map(len, batches))
    assert all(len(set(keys)) == len(keys) for keys in batches)
    assert sample.server_s > 0


async def test_missing_store_comes_with_an_install_hint(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def opened(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
        import_client("no_such_client.at_all")
        raise AssertionError("the import should have failed")

    monkeypatch.setitem(comparison.ADAPTERS, "redis", opened)
    async with AsyncExitStack() as stack:
        names = ["redis", "cassandra", "dynamodb"]
        peers, absent = await open_all(
            stack, names, AdapterOptions(tmp_path, 1), PLAN, lambda _: None
        )
    assert peers == []
    assert absent["redis"] == (
        f"the client no_such_client is missing: {format_install_line('peers')}"
    )
    assert "--cassandra" in absent["cassandra"]
    assert "--dynamodb" in absent["dynamodb"]
    with pytest.raises(StoreUnavailable, match="apt-get install some-server"):
        find_program("no-such-program", "some-server")


async def test_failing_store_is_closed_and_skipped(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    events: list[str] = []

    async def unreachable(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
        stack.callback(events.append, "given up")
        raise LookupError("no host")

    async def healthy(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
        stack.callback(events.append, "stopped")
        return peer("a", events)

    monkeypatch.setattr(comparison, "ADAPTERS", {"far": unreachable, "a": healthy})
    async with AsyncExitStack() as stack:
        (_,), absent = await open_all(stack, ["far", "a"], AdapterOptions(tmp_path, 1), PLAN, print)
        assert events == ["given up", *(f"a put item{number}" for number in range(6))]
    assert events[-1] == "stopped"
    assert absent == {"far": "failed to start: LookupError: no host"}


def test_report_shows_single_calls_the_fastest_batch_and_cpu(tmp_path: Path) -> None:
    def measured(operations: int) -> list[StoreSample]:
        stats = LatencyStats(operations, 2.0, 1.0, 2.0, 3.0, {"TimeoutError": 2})
        return [StoreSample(stats, client_s=0.5, server_s=1.0)]

    samples = {
        LoadShape(1, 2): measured(98),
        LoadShape(32, 4): measured(998),
        LoadShape(128, 8): measured(500),
    }
    results = {"a": {"put": samples, "get": samples}}
    tables = build_tables(results, [peer("a", [])], PLAN)
    assert tables[0].rows[0] == ["put", "a", "1 × 2", 49, 1, 2, 2, 0.25, 5000, 10_000]
    assert tables[1].rows[0] == ["put", "a", "32 × 4", 499, 1, 2, 2, 0.25, 500, 1000]
    document = build_json(results)
    assert [row["ops_per_s"] for row in document["figures"]["a"]["put"]] == [49]
    assert [row["batch_size"] for row in document["batches"]["a"]["put"]] == [32, 128]
    file, method = tmp_path / "stores.md", describe_method(PLAN)
    write_section(file, "Speed", "outdated", [], {}, MACHINE)
    write_section(file, "Failover", "kept", [], {}, MACHINE)
    write_section(file, "Speed", method, tables, {"etcd": "etcd is missing"}, MACHINE)
    page = file.read_text()
    assert "outdated" not in page
    assert page.endswith("is missing\n\n## Failover\n\nkept\n")
    assert "| a | it is on disk | one | nothing | not measured |" in page
    assert "- Not compared: etcd: etcd is missing" in page


def test_a_page_states_each_commit_once_and_for_the_right_sections(tmp_path: Path) -> None:
    file = tmp_path / "stores.md"

    def write(headings: str, commit: str) -> list[str]:
        for heading in headings:
            write_section(file, heading, "text", [], {}, MACHINE | {"commit": commit})
        return re.findall(r"(?:## |commit )(\w+)", file.read_text())

    assert write("ABC", "old") == ["old", "A", "B", "C"]
    assert write("A", "new") == ["old", "A", "new", "B", "C"]
    assert write("B", "new") == ["new", "A", "B", "C", "old"]
    assert write("C", "new") == ["new", "A", "B", "C"]


class FakeRedis:
    def __init__(self, replicas: int) -> None:
        self.replicas, self.commands = replicas, list[tuple[Any, ...]]()

    def pipeline(self, *, transaction: bool) -> FakeRedis:
        assert not transaction, "WAIT does not block in a transaction"
        return self

    def mset(self, items: dict[bytes, bytes]) -> None:
        self.commands.append(("MSET", items))

    def execute_command(self, *commands: Any) -> None:
        self.commands.append(commands)

    async def execute(self) -> list[Any]:
        return [True, self.replicas]


async def test_a_write_to_redis_waits_for_a_replica() -> None:
    primary = FakeRedis(1)
    await redis.write_and_wait(primary, [b"k"], b"v", 1)
    assert [commands[:3] for commands in primary.commands] == [
        ("MSET", {b"k": b"v"}),
        ("WAIT", 1, 2500),
    ]
    with pytest.raises(redis.NotReplicated, match="0 of 1"):
        await redis.write_and_wait(FakeRedis(0), [b"k"], b"v", 1)


class Response:
    """A Cassandra driver future that calls back on another thread."""

    def __init__(self, answer: object) -> None:
        self._answer = answer

    def add_callbacks(self, good: Callable[[Any], None], bad: Callable[[Any], None]) -> None:
        call = bad if isinstance(self._answer, Exception) else good
        Thread(target=call, args=(self._answer,)).start()


class FakeCassandra:
    def __init__(self) -> None:
        self.commands: list[str] = []
        self.items: dict[bytes, bytes] = {}

    def prepare(self, text: str) -> SimpleNamespace:
        return SimpleNamespace(text=text, consistency_level=None)

    def execute_async(self, statement: Any, values: Sequence[bytes] = (), **_: float) -> Response:
        if isinstance(statement, str):
            self.commands.append(statement)
            return Response([SimpleNamespace(value="group")])
        if statement.consistency_level != "quorum":
            return Response(PermissionError("not a quorum"))
        if statement.text.startswith("INSERT"):
            self.items[values[0]] = values[1]
            return Response(None)
        return Response(self.items[values[0]])


async def test_cassandra_uses_quorum(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    session, calls = FakeCassandra(), []
    nodes = [SimpleNamespace(release_version="5.0")] * 3

    class Cluster:
        metadata = SimpleNamespace(all_hosts=lambda: nodes)

        def __init__(self, hosts: list[str], port: int) -> None:
            calls.append((hosts, port))

        def connect(self) -> FakeCassandra:
            return session

        def shutdown(self) -> None:
            calls.append("shutdown")

    package, driver = ModuleType("cassandra"), ModuleType("cassandra.cluster")
    package.ConsistencyLevel = SimpleNamespace(QUORUM="quorum")  # type: ignore[attr-defined]
    driver.Cluster = Cluster  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "cassandra", package)
    monkeypatch.setitem(sys.modules, "cassandra.cluster", driver)
    monkeypatch.setitem(sys.modules, "cassandra.query", ModuleType("cassandra.query"))
    async with AsyncExitStack() as stack:
        store = await cassandra.open_store(
            stack, AdapterOptions(tmp_path, 1, cassandra="one:9999,two")
        )
        await store.put(b"k", b"v")
        assert await store.get(b"k") == b"v"
    assert calls == [(["one", "two"], 9999), "shutdown"]
    assert "'replication_factor': 3" in session.commands[0]
    assert "commitlog_sync: group" in store.writes
    nodes.pop()
    with pytest.raises(StoreUnavailable, match="this cluster has 2"):
        await cassandra.open_store(AsyncExitStack(), AdapterOptions(tmp_path, 1, cassandra="one"))


async def test_cassandra_driver_errors_propagate() -> None:
    with pytest.raises(PermissionError):
        await asyncio.wait_for(cassandra.wrap_future(Response(PermissionError())), 5)


@pytest.mark.slow
async def test_dynamodb_signs_requests_that_a_gateway_accepts(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(LocalCluster(1, secure=True))
        db = await stack.enter_async_context(connect(cluster.seeds, tls=cluster.tls))
        gateway = await stack.enter_async_context(running_gateway(db, Listener()))
        await db.security.create_role("admins")
        await db.security.grant("admins", "admin", "*")
        await db.security.create_user("bench", roles=["admins"])
        key = await db.security.create_key("bench")
        options = AdapterOptions(tmp_path, 1, dynamodb=gateway.endpoint)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", key.id)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        with pytest.raises(ConnectionError, match="InvalidSignature"):
            await dynamodb.open_store(stack, options)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", key.secret)
        store = await dynamodb.open_store(stack, options)
        await store.put(b"k", b"v")
        assert await store.get(b"k") == {"Item": {"key": {"B": "aw=="}, "value": {"B": "dg=="}}}
