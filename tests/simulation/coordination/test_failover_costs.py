"""A failover leaves no cost that makes a later request fail."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import permutations
from math import inf
from typing import Any

import pytest
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.config import TableConfig
from dynamo.coordination.writes.building import limits as record_limits
from dynamo.limits import Limits, Timing
from dynamo.messages.strong import ACCEPT_REQUEST
from dynamo.model.types import NodeId, TableId
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import OPTIONS
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, TooManySiblings, ValueTooLarge, connect
from dynamo_client._cluster.budget import TokenBucket
from dynamo_client._cluster.calls import RETRY_BURST

pytestmark = pytest.mark.slow

RULES = ("siblings", "lww", "crdt", "strong")
CONFIG = ScenarioConfig(
    nodes=3,
    spares=0,
    partitions=8,
    tables=tuple(
        TableConfig(rule, TableId(id), conflict_rule=rule) for id, rule in enumerate(RULES, 1)
    ),
    timing=Timing(),
    limits=Limits(),
    options=OPTIONS._replace(segment_bytes=1 << 20, log_bytes_max=16 << 20),
)


def open_client(simulation: Simulation) -> Database:
    return connect(*[node.seed for node in simulation.cluster.config.nodes], timeout_ms=5000)


def list_owners(db: Database, table: str) -> list[NodeId]:
    partition = db._operations.place(db.view().by_name[table].id, b"k", b"").partition
    return [peer.node for peer in db._router.owners(partition, 3)]


def count_failovers(db: Database) -> int:
    return db._router.calls.hedging.hedges


def pause(simulation: Simulation, node: NodeId, duration_ms: float) -> None:
    machine = simulation.cluster.machines[node]
    machine.pause()
    simulation.world.at(duration_ms, machine.resume)


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_leaving_a_stopping_node_needs_no_budget(node: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table = db.table("lww")

        async def browse(key: str) -> None:
            assert (await table.get_and_touch(key, ttl="1h")).value == key
            assert [item.value async for item in table.query(key)] == [key]

        keys = [str(number) for number in range(16)]
        await table.batch_put([(key, key, None, b"", "1h") for key in keys])
        while db._router.calls.retries.spend():
            pass
        simulation.cluster.machines[node].process.kernel.state.admission.shut()
        await asyncio.gather(*map(browse, keys))

    Simulation(0, CONFIG).run(scenario)


def test_failovers_leave_the_budget_for_retries() -> None:
    """Afterwards a change has to wait for the expiry of its document, which takes a retry."""

    async def scenario(simulation: Simulation, _: Database) -> None:
        async with open_client(simulation) as db:
            table, members = db.table("lww"), db.table("crdt").set("k", ttl="2s")
            await members.add("old")
            about_to_expire_ms = simulation.world.now + 1300
            pause(simulation, list_owners(db, "lww")[0], 600)
            await asyncio.gather(*[table.put("k", 1, sort_key=str(at)) for at in range(120)])
            assert count_failovers(db) > RETRY_BURST
            await simulation.passing(about_to_expire_ms - simulation.world.now)
            await members.add("new")
            assert set(await members.get()) == {"new"}

    Simulation(0, CONFIG).run(scenario)


def test_a_queue_of_strong_writes_gets_no_second_proposer() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        nodes = simulation.cluster.machines
        for one, other in permutations(nodes, 2):
            simulation.cluster.network.route(one, other).wan_ms = 20.0
        table = db.strong("strong")
        await asyncio.gather(*(table.put("k", at, timeout_ms=5000) for at in range(1000)))
        assert count_failovers(db) == 0

    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize(("limit", "proposer"), [(200, 1), (0, 2)])
def test_the_writes_of_a_busy_strong_item_leave_only_a_node_that_admits_none(
    limit: int, proposer: int
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        machines = simulation.cluster.machines
        admissions = [
            machines[at].process.kernel.state.admission for at in list_owners(db, "strong")
        ]
        admissions[0]._client_limit = limit
        table = db.strong("strong")
        await asyncio.gather(*(table.put("k", at, timeout_ms=5000) for at in range(240)))
        assert [at for at, each in enumerate(admissions, 1) if each.finished] == [proposer]

    Simulation(0, CONFIG).run(scenario)


def test_one_write_leaves_a_frozen_node_at_once_although_the_budget_is_empty() -> None:
    """Its retry makes the item remember the writes that still wait."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        await simulation.passing(50)
        db._router.calls.failovers.borrow(int(RETRY_BURST))
        pause(simulation, list_owners(db, "siblings")[0], 80)
        await asyncio.gather(*(db.table("siblings").put("k", at) for at in range(10)))
        assert count_failovers(db) == 1

    Simulation(0, CONFIG).run(scenario)


async def add_all(db: Database, members: range) -> None:
    async with db.table("crdt").set("k").atomic() as block:
        for member in members:
            await block.add(member)


def test_the_attempts_of_a_change_count_once_in_a_document(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        first = list_owners(db, "crdt")[0]
        for start in range(0, 20, 4):
            async with open_client(simulation) as new:
                await simulation.passing(50)
                pause(simulation, first, 150)
                await add_all(new, range(start, start + 4))
                assert count_failovers(new) == 1
                await simulation.passing(500)
        assert set(await db.table("crdt").set("k", r=3).get()) == {*range(20)}
        with pytest.raises(ValueTooLarge):
            await db.table("crdt").set("k").add(20)

    monkeypatch.setattr(record_limits, "ENTRIES_MAX", 20)
    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize(("changes", "failovers"), [(2, 1), (64, 0)])
def test_a_node_gets_more_time_for_a_large_change(changes: int, failovers: int) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await simulation.passing(50)
        pause(simulation, list_owners(db, "crdt")[0], 100)
        await add_all(db, range(changes))
        assert count_failovers(db) == failovers

    Simulation(0, CONFIG).run(scenario)


async def write_through_pauses(
    simulation: Simulation, rule: str, put: Callable[[Database], Awaitable[object]]
) -> None:
    """Four clients with 24 callers each write one item, while its owners pause in turn."""
    is_over = False

    async def write(db: Database) -> None:
        while not is_over:
            await put(db)

    async with AsyncExitStack() as stack:
        dbs = [await stack.enter_async_context(open_client(simulation)) for _ in range(4)]
        for node in simulation.cluster.machines:
            simulation.cluster.network.route(CLIENT, node).wan_ms = 8.0
        async with asyncio.TaskGroup() as group:
            for db in dbs * 24:
                group.create_task(write(db))
                await simulation.passing(0.5)
            for node in list_owners(dbs[0], rule)[:2]:
                pause(simulation, node, 120)
                await simulation.passing(200)
            is_over = True
        assert sum(map(count_failovers, dbs))


@pytest.mark.parametrize(
    "seed", [0, *[pytest.param(at, marks=pytest.mark.long) for at in range(1, 6)]]
)
def test_each_put_of_a_busy_strong_item_is_applied_once_despite_pauses(seed: int) -> None:
    versions: list[int] = []

    async def put(db: Database) -> None:
        versions.append(await db.strong("strong").put("k", 1))

    async def scenario(simulation: Simulation, db: Database) -> None:
        await write_through_pauses(simulation, "strong", put)
        await simulation.passing(200)
        assert sorted(versions) == [*range(1, (await db.strong("strong").get("k")).version + 1)]

    Simulation(seed, CONFIG).run(scenario)


def test_a_busy_item_does_not_starve_its_slower_proposer(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a pause, some clients still avoid the first owner, which has a backlog to propose."""
    deliver, slow = Process.received, set[NodeId]()

    def delay_accepts(process: Process, connection: Any, messages: Any, sent_ms: float) -> None:
        is_slow = process.links.source(connection) in slow
        for message in messages:
            delay_ms = 20 if is_slow and message[0] == ACCEPT_REQUEST else 0
            process.world.at(delay_ms, deliver, process, connection, (message,), sent_ms)

    async def scenario(simulation: Simulation, _: Database) -> None:
        world, network = simulation.world, simulation.cluster.network

        async def write(db: Database, until_ms: float) -> None:
            while world.now < until_ms:
                await db.strong("strong").put("k", 1, timeout_ms=600)

        async with open_client(simulation) as staying, open_client(simulation) as moved:
            first, *others = list_owners(moved, "strong")
            await asyncio.gather(*[write(moved, world.now + 50) for _ in range(12)])
            pause(simulation, first, 100)
            await asyncio.gather(*[write(moved, world.now + 1) for _ in range(12)])
            await simulation.passing(200)
            moved._router.links.peers[first].record_write_rejection(0.0, inf)
            for node in others:
                staying._router.links.peers[node].record_write_rejection(0.0, inf)
            staying._router.calls.failovers = TokenBucket(0.0, 0.0)
            staying._router.slow_nodes.watch = lambda peer: None
            slow.add(first)
            for node in others:
                network.route(CLIENT, node).wan_ms = 8.0
            await asyncio.gather(*[write(db, world.now + 700) for db in (staying, moved) * 12])

    monkeypatch.setattr(Process, "received", delay_accepts)
    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize("call", ["put", "increment"])
@pytest.mark.parametrize(("proposers", "callers", "lag_ms"), [(2, 1, 0), (2, 8, 5), (3, 8, 5)])
def test_the_proposers_of_a_busy_item_take_turns(
    call: str, proposers: int, callers: int, lag_ms: float
) -> None:
    """Each client writes through another owner, as gRPC callers may. Nothing fails over."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        world, owners = simulation.world, list_owners(db, "strong")

        async def write(db: Database, until_ms: float) -> None:
            while world.now < until_ms:
                await getattr(db.strong("strong"), call)("k", 1, timeout_ms=200)

        async with AsyncExitStack() as stack:
            dbs = [await stack.enter_async_context(open_client(simulation)) for _ in owners]
            await simulation.passing(50)
            for each, own in zip(dbs, owners, strict=True):
                for node in {*owners} - {own}:
                    each._router.links.peers[node].record_write_rejection(0.0, inf)
                each._router.calls.failovers = TokenBucket(0.0, 0.0)
                each._router.slow_nodes.watch = lambda peer: None
            for node in owners[1:]:
                simulation.cluster.network.route(owners[0], node).wan_ms = lag_ms
            until_ms = world.now + 400
            await asyncio.gather(*[write(each, until_ms) for each in dbs[:proposers] * callers])

    Simulation(0, CONFIG).run(scenario)


def test_a_retry_that_a_busy_lww_item_has_overtaken_succeeds() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, first = db.table("lww"), list_owners(db, "lww")[0]
        async with open_client(simulation) as slow:
            await simulation.passing(50)
            pause(simulation, first, 600)
            slow._router.calls.median_ms = 25.0  # it fails over later than the other client
            late = asyncio.ensure_future(slow.table("lww").put("k", "late", timeout_ms=500))
            await simulation.passing(5)
            for number in range(4):
                await asyncio.gather(*[table.put("k", number) for _ in range(24)])
            assert not late.done()
            await late
            assert count_failovers(slow) == 1
        await simulation.passing(1000)
        assert (await table.get("k", r=3)).value == 3

    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize("rule", ["siblings", "crdt"])
def test_a_late_retry_of_a_busy_item_succeeds_without_its_first_node(rule: str) -> None:
    """The first node never tells that it has not applied the write."""

    async def write(db: Database, value: int) -> None:
        table = db.table(rule)
        if rule == "crdt":
            await table.map("k").register("latest").put(value)
        else:
            await table.delete("k", await table.put("k", value))

    async def scenario(simulation: Simulation, db: Database) -> None:
        first = simulation.cluster.machines[list_owners(db, rule)[0]]
        async with open_client(simulation) as slow:
            await simulation.passing(50)
            first.pause()
            slow._router.calls.median_ms = 1000.0  # it fails over later than the other client
            late = asyncio.ensure_future(write(slow, -1))
            await simulation.passing(5)
            for number in range(8):
                await asyncio.gather(*[write(db, number) for _ in range(30)])
            assert not late.done()
            first.kill()
            await late

    Simulation(0, CONFIG).run(scenario)


def unite(carts: list[list[int]]) -> list[int]:
    return sorted({product for cart in carts for product in cart})


@pytest.mark.parametrize("rule", ["siblings", "crdt"])
@pytest.mark.parametrize("after_ms", [0.5, 1.5])
def test_concurrent_writes_of_an_item_survive_their_coordinator(rule: str, after_ms: float) -> None:
    """They outnumber the item's ids, and its siblings."""

    async def scenario(simulation: Simulation, _: Database) -> None:
        async with open_client(simulation) as db:
            await simulation.passing(50)
            first, numbers = list_owners(db, rule)[0], range(130 if rule == "crdt" else 300)
            if rule == "crdt":
                latest = db.table(rule).map("k").maximum("latest")
                writes = asyncio.gather(*map(latest.put, numbers))
            else:
                carts = db.table(rule, merge=unite)
                writes = asyncio.gather(*[carts.put("k", [number]) for number in numbers])
            await simulation.passing(after_ms)
            simulation.cluster.machines[first].kill()
            await writes
            if rule == "crdt":
                assert await latest.get() == numbers[-1]
            else:
                assert (await carts.get("k")).value == [*numbers]

    Simulation(0, CONFIG).run(scenario)


def test_a_burst_of_puts_is_replicated_in_messages_that_the_peers_accept() -> None:
    async def scenario(simulation: Simulation, _: Database) -> None:
        async with open_client(simulation) as db:
            await simulation.passing(50)
            await asyncio.gather(*[db.table("lww").put("k", number) for number in range(600)])
            assert (await db.table("lww").get("k", r=3)).value == 599

    Simulation(0, CONFIG).run(scenario)


def test_blind_puts_of_a_cart_may_outnumber_its_siblings() -> None:
    async def scenario(simulation: Simulation, _: Database) -> None:
        async with open_client(simulation) as db:
            products = range(4 * CONFIG.limits.siblings_max)
            puts = [db.table("siblings", merge=unite).put("k", [each]) for each in products]
            contexts, carts = await asyncio.gather(*puts), db.table("siblings", merge=unite)
            assert (await carts.get("k")).value == [*products]
            await carts.put("k", [], contexts[-1])
            assert set((await carts.get("k")).value) >= {*products[:-1]}
            with pytest.raises(TooManySiblings):
                await asyncio.gather(*[db.table("siblings").put("j", 1) for _ in range(101)])

    Simulation(0, CONFIG).run(scenario)


def test_a_merge_function_does_not_raise_the_limit_of_a_table() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.create_table("single", conflict_rule="siblings", siblings_max=1)
        carts = db.table("single", merge=unite)
        context = await carts.put("k", [1])
        with pytest.raises(TooManySiblings):
            await carts.put("k", [2])
        assert (await carts.get("k")).context == context

    Simulation(0, CONFIG).run(scenario)


FEW_SIBLINGS = CONFIG._replace(limits=Limits(siblings_max=4))


def test_siblings_beyond_the_limit_keep_their_own_expiry() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        carts = db.table("siblings", merge=unite)
        for product in range(10):
            await carts.put("k", [product], ttl="1h" if product % 2 else "1s")
        await simulation.passing(1500)
        assert (await carts.get("k")).value == [1, 3, 5, 7, 9]

    Simulation(0, FEW_SIBLINGS).run(scenario)


@pytest.mark.parametrize("seen", [2, 4, 6])
def test_a_context_covers_its_siblings_after_puts_beyond_the_limit(seen: int) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        carts = db.table("siblings", merge=unite)
        for product in range(10):
            if product == seen:
                context = (await carts.get("k")).context
            await carts.put("k", [product])
        await carts.delete("k", context)
        assert (await carts.get("k")).value == [*range(seen, 10)]

    Simulation(0, FEW_SIBLINGS).run(scenario)


def test_a_cart_is_full_at_its_higher_limit_until_an_update() -> None:
    limit = 40

    async def scenario(simulation: Simulation, db: Database) -> None:
        carts = db.table("siblings", merge=unite)
        await simulation.passing(50)
        for product in range(limit):
            await carts.put("k", [product])
        with pytest.raises(TooManySiblings, match=r"update\(key"):
            await carts.put("k", [-1])
        await carts.update("k", lambda cart: cart)
        await carts.put("k", [limit])
        assert (await carts.get("k")).value == [*range(limit + 1)]

    Simulation(0, FEW_SIBLINGS).run(scenario)


def test_concurrent_updates_of_a_cart_may_outnumber_its_siblings() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        carts, products = db.table("siblings", merge=unite), range(CONFIG.limits.siblings_max + 20)

        async def add(product: int) -> None:
            await carts.update("k", lambda cart: [*(cart or []), product], timeout_ms=5000)

        await asyncio.gather(*map(add, products))
        assert sorted((await carts.get("k")).value) == [*products]

    Simulation(0, CONFIG).run(scenario)
