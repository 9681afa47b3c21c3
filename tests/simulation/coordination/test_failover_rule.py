"""No everyday call waits long for a frozen node, and an overload causes few repeats."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

import pytest
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.config import TableConfig
from dynamo.limits import Timing
from dynamo.messages.fitness import FITNESS_PROBE
from dynamo.messages.kv import PUT
from dynamo.messages.strong import STRONG_PUT, STRONG_PUTS
from dynamo.model.types import TableId
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import OPTIONS
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, DynamoError, Write, connect
from dynamo_client._cluster.calls import RETRY_BURST, RETRY_SHARE

pytestmark = pytest.mark.slow

RULES = ("siblings", "lww", "crdt", "strong")
CONFIG = ScenarioConfig(
    nodes=4,
    spares=0,
    partitions=8,
    tables=tuple(
        TableConfig(rule, TableId(id), conflict_rule=rule) for id, rule in enumerate(RULES, 1)
    ),
    timing=Timing(),
    options=OPTIONS._replace(segment_bytes=1 << 20, log_bytes_max=16 << 20),
)
PAUSE_MS_MAX = 80
KEYS = [f"k{number}" for number in range(8)]
LARGE = bytes(64 << 10)


async def lock(db: Database, key: str) -> None:
    async with db.strong("strong").lock(f"lock {key}", ttl="30s"):
        pass


async def query(db: Database, key: str) -> None:
    assert len([item async for item in db.table("lww").query(key)]) == 1


async def get_without_hedges(db: Database, key: str) -> None:
    while db._router.calls.hedging.budget.spend():
        pass
    await db.table("lww").get(key)


async def put_batch(db: Database, key: str) -> None:
    contexts = await db.table("lww").batch_put([Write(f"batch {each}", key) for each in KEYS])
    assert {type(each) for each in contexts} == {bytes}


async def get_batch(db: Database, key: str) -> None:
    assert [item.value for item in await db.table("lww").batch_get(KEYS)] == KEYS


CALLS: dict[str, Callable[[Database, str], Awaitable[object]]] = {
    "get": lambda db, key: db.table("lww").get(key),
    "get without hedges": get_without_hedges,
    "put": lambda db, key: db.table("lww").put(f"put {key}", 1, ttl="30m"),
    "large put": lambda db, key: db.table("lww").put(f"large {key}", LARGE),
    "get and touch": lambda db, key: db.table("lww").get_and_touch(key, ttl="30m"),
    "update": lambda db, key: db.table("siblings").update(key, lambda old: (old or 0) + 1),
    "set add": lambda db, key: db.table("crdt").map(f"set {key}").set("skus").add(key),
    "counter add": lambda db, key: db.table("crdt").map(key).counter("sku").add(),
    "batch get": get_batch,
    "batch put": put_batch,
    "query": query,
    "strong get": lambda db, key: db.strong("strong").get(key),
    "strong put": lambda db, key: db.strong("strong").put(f"put {key}", 1),
    "large strong put": lambda db, key: db.strong("strong").put(f"large {key}", LARGE),
    "concurrent strong puts": lambda db, key: asyncio.gather(
        *[db.strong("strong").put(f"group {each}", key) for each in KEYS]
    ),
    "strong increment": lambda db, key: db.strong("strong").increment(f"count {key}"),
    "lock": lock,
}


def open_client(simulation: Simulation) -> Database:
    return connect(*[node.seed for node in simulation.cluster.config.nodes])


async def load_keys(db: Database) -> None:
    for key in KEYS:
        await db.table("lww").put(key, key, ttl="30m")
        await db.strong("strong").put(key, key)


async def find_longest_ms(
    simulation: Simulation, call: Callable[[str], Awaitable[object]]
) -> float:
    longest_ms = 0.0
    for key in KEYS:
        began_ms = simulation.world.now
        await call(key)
        longest_ms = max(longest_ms, simulation.world.now - began_ms)
    return longest_ms


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_no_call_waits_long_for_a_frozen_node(node: str) -> None:
    """Each call has its own client, so that it learns of the fault by itself."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        await load_keys(db)
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(open_client(simulation)) for _ in CALLS]
            simulation.cluster.machines[node].pause()
            calls = map(partial, CALLS.values(), clients, strict=False)
            pauses = await asyncio.gather(*[find_longest_ms(simulation, call) for call in calls])
            simulation.cluster.machines[node].resume()
            await simulation.passing(200)  # the first attempts arrive before their deadlines
        assert not {name: ms for name, ms in zip(CALLS, pauses, strict=True) if ms > PAUSE_MS_MAX}
        for key in KEYS:
            assert (await db.table("siblings").get(key, r=3)).values == [1]
            assert await db.table("crdt").map(key).counter("sku").get() == 1
            assert (await db.table("lww").get(f"batch {key}", r=3)).value == KEYS[-1]
            assert (await db.strong("strong").get(f"group {key}")).value == KEYS[-1]
            assert (await db.strong("strong").get(f"count {key}")).value == 1
            assert (await db.strong("strong").get(f"put {key}")).version == 1

    Simulation(0, CONFIG).run(scenario)


def test_a_new_client_does_not_wait_long_for_a_frozen_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        loop, frozen = asyncio.get_running_loop(), simulation.cluster.config.nodes[0]
        create_connection = loop.create_connection

        async def dial(factory: Any, host: str, port: int) -> Any:
            """The simulator refuses the connection, where a real dial gets no response."""
            if (host, port) == (frozen.address, frozen.port):
                await loop.create_future()
            return await create_connection(factory, host, port)

        async def connect_and_get(key: str) -> None:
            async with open_client(simulation) as new:
                assert (await new.table("lww").get(key)).value == key

        await load_keys(db)
        monkeypatch.setattr(loop, "create_connection", dial)
        simulation.cluster.machines[frozen.name].pause()
        assert 25 < await find_longest_ms(simulation, connect_and_get) <= PAUSE_MS_MAX

    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize("name", ["get and touch", "batch put", "strong put"])
def test_a_write_whose_late_copy_is_harmless_leaves_early(name: str) -> None:
    async def count_failovers(simulation: Simulation, db: Database) -> int:
        await load_keys(db)
        for node in simulation.cluster.machines:
            route = simulation.cluster.network.route(CLIENT, node)
            route.wan_ms = 100.0
            await CALLS[name](db, KEYS[0])
            route.wan_ms = 0.0
        return db._router.calls.hedging.hedges

    assert Simulation(0, CONFIG._replace(nodes=3)).run(count_failovers)


def test_a_slow_cluster_still_replaces_a_frozen_coordinator() -> None:
    """The other owners take more than a third of the timeout."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        for node in simulation.cluster.machines:
            simulation.cluster.network.route(CLIENT, node).wan_ms = 200.0
        simulation.cluster.machines["n1"].pause()
        await asyncio.gather(*[db.table("lww").put(key, 0, timeout_ms=580) for key in KEYS])
        assert db._router.calls.hedging.hedges

    Simulation(0, CONFIG).run(scenario)


def test_failovers_do_not_lengthen_the_delay() -> None:
    """In scylladb/scylladb#3746, retried requests raised the percentile that triggers retries."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        table, router = db.table("lww"), db._router
        partition = db._operations.place(db.view().by_name["lww"].id, b"k", b"").partition
        first = router.owners(partition, 3)[0]
        router.slow_nodes.watch = lambda peer: None  # no ejection, so that every put fails over
        for number in range(40):
            simulation.cluster.machines[first.node].pause()
            began_ms = simulation.world.now
            await table.put("k", number)
            assert 25 < simulation.world.now - began_ms < 50
            simulation.cluster.machines[first.node].resume()
            await simulation.passing(10)

    Simulation(0, CONFIG).run(scenario)


def test_a_batch_of_large_values_leaves_a_frozen_node_as_soon_as_a_put() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, router = db.table("lww"), db._router
        writes = [Write("k", LARGE, sort_key=each) for each in KEYS]
        router.slow_nodes.watch = lambda peer: None
        longest_ms = 0.0
        for machine in simulation.cluster.machines.values():
            machine.pause()
            began_ms = simulation.world.now
            assert {type(each) for each in await table.batch_put(writes)} == {bytes}
            longest_ms = max(longest_ms, simulation.world.now - began_ms)
            machine.resume()
            await simulation.passing(2000)
        assert 25 < longest_ms < 50

    Simulation(0, CONFIG).run(scenario)


def list_put_keys(message: Any) -> list[bytes]:
    if message[0] == STRONG_PUTS:
        return [row[0] for row in message[5]]
    return [message[5]] if message[0] in (PUT, STRONG_PUT) else []


class LimitedProcessors:
    """Makes each node take REQUEST_MS for each write that it coordinates, in order of arrival."""

    REQUEST_MS, PROBE_MS = 8.0, 1.0

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.attempts: Counter[bytes] = Counter()
        free_at_ms: dict[Process, float] = defaultdict(float)
        deliver = Process.received

        def receive(process: Process, connection: Any, messages: Any, sent_ms: float) -> None:
            if not isinstance(process.links.source(connection), int):
                deliver(process, connection, messages, sent_ms)
                return
            now_ms = process.world.now
            for message in messages:
                free_at_ms[process] = max(free_at_ms[process], now_ms) + self._count(message)
                wait_ms = free_at_ms[process] - now_ms
                process.world.at(wait_ms, deliver, process, connection, (message,), sent_ms)

        patch.setattr(Process, "received", receive)

    def _count(self, message: Any) -> float:
        keys = list_put_keys(message)
        self.attempts.update(keys)
        return self.PROBE_MS if message[0] == FITNESS_PROBE else self.REQUEST_MS * len(keys)


@pytest.mark.parametrize("clients", [pytest.param(1, marks=pytest.mark.long), 8])
@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_twice_the_peak_load_repeats_few_requests(
    rule: str, clients: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unlimited speculative retries worsen an overload, as scylladb/scylladb#21214 reports."""
    processors, duration_ms = LimitedProcessors(monkeypatch), 1500
    peak = int(CONFIG.nodes * duration_ms / processors.REQUEST_MS)

    async def count_successes(simulation: Simulation, _: Database) -> int:
        succeeded: list[int] = []

        async def put(db: Database, number: int) -> None:
            with suppress(DynamoError):
                await (db.strong if rule == "strong" else db.table)(rule).put(str(number), 0)
                succeeded.append(number)

        async with AsyncExitStack() as stack:
            dbs = [await stack.enter_async_context(open_client(simulation)) for _ in range(clients)]
            began_ms = simulation.world.now
            async with asyncio.TaskGroup() as group:
                for number in range(2 * peak):
                    group.create_task(put(dbs[number % clients], number))
                    due_ms = began_ms + duration_ms * number / (2 * peak)
                    await simulation.passing(max(due_ms - simulation.world.now, 0))
                return len(succeeded)

    successes, attempts = Simulation(0, CONFIG).run(count_successes), processors.attempts
    assert attempts.total() - len(attempts) <= 0.05 * len(attempts)
    assert successes >= 0.9 * peak


def test_each_of_many_concurrent_strong_puts_counts_against_the_retry_budget(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They share messages, and the failover of one message repeats all of its puts."""
    attempts: Counter[bytes] = Counter()
    deliver = Process.received

    def delay_puts(process: Process, connection: Any, messages: Any, sent_ms: float) -> None:
        for message in messages:
            keys = (
                list_put_keys(message) if isinstance(process.links.source(connection), int) else []
            )
            attempts.update(keys)
            process.world.at(400 if keys else 0, deliver, process, connection, (message,), sent_ms)

    async def scenario(simulation: Simulation, db: Database) -> None:
        table = db.strong("strong")
        await asyncio.gather(*[table.put(str(key), 0, timeout_ms=5000) for key in range(240)])

    monkeypatch.setattr(Process, "received", delay_puts)
    Simulation(0, CONFIG).run(scenario)
    assert 0 < attempts.total() - len(attempts) <= RETRY_BURST + RETRY_SHARE * len(attempts)
