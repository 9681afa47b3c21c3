"""An increment that reaches two regions counts once, and counters stay small.

See design/regions.md#counters.
"""

import asyncio

import pytest
from simulator.simulated_shipping import DOCUMENT, ShippingSimulation

from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes import counters, documents
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.errors import Code
from dynamo.messages.kv import FAILED, PUT_RESPONSE
from dynamo.records.codec import decode_record
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import operation_stamp
from dynamo.regions import outbox
from dynamo.regions.receiver import EXTENSION_MS, GRACE_MS, MANY_INCREMENTS
from dynamo.testing.cluster.store import SYNC_MS
from dynamo_client import Database

pytestmark = pytest.mark.slow

ADD = encode_change(Entry((), Kind.COUNTER, 1))


def count_entries(simulation: ShippingSimulation) -> int:
    return len(decode_record(simulation.get_record("eu1", DOCUMENT, b"k")).values)


def name_operation(simulation: ShippingSimulation, key: bytes) -> bytes:
    return keyed_operation(operation_stamp(simulation.new_operation()), key)


async def read_total(simulation: ShippingSimulation, eu: Database) -> int:
    await simulation.wait_for_watermark("us", "eu1")
    return await eu.table("document").counter("k").get()


async def duplicate_during_an_outage(simulation: ShippingSimulation, eu: Database) -> int:
    heal, operation = simulation.regions.isolate("us"), simulation.new_operation()
    for node in ("eu1", "us1"):
        for each in (operation, b"", b""):
            await simulation.put(node, DOCUMENT, b"k", ADD, each)
            await simulation.passing(10)
    heal()
    return await read_total(simulation, eu)


def test_an_increment_applied_in_two_regions_counts_once() -> None:
    assert ShippingSimulation().run(duplicate_during_an_outage) == 5


@pytest.mark.long
def test_it_counts_twice_if_one_region_can_confirm_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CoordinatorState, "is_shipped", lambda *_: False)
    assert ShippingSimulation().run(duplicate_during_an_outage) == 6


def test_a_counter_that_is_hot_in_both_regions_is_compacted() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        for number in range(80):
            shared = simulation.new_operation() if number % 2 else b""
            puts = [simulation.put(node, DOCUMENT, b"k", ADD, shared) for node in ("eu1", "us1")]
            await asyncio.gather(*puts, simulation.passing(20))
            assert count_entries(simulation) < 50
        assert await read_total(simulation, eu) == 120

    ShippingSimulation().run(scenario)


def test_a_counter_is_compacted_although_a_remote_owner_is_slow() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        simulation.cluster.machines["us3"].disk.slowness = 2.5 * GRACE_MS / SYNC_MS
        for _ in range(100):
            await simulation.put("eu1", DOCUMENT, b"k", ADD)
            await simulation.passing(30)
            assert count_entries(simulation) < 2 * MANY_INCREMENTS
        assert await read_total(simulation, eu) == 100

    ShippingSimulation().run(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("increments", "padding", "waits"), [(3, 5000, False), (45, 140_000, False), (45, 0, True)]
)
def test_few_shipments_wait_for_a_slow_owner(increments: int, padding: int, waits: bool) -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        text = encode_change(Entry(("text",), Kind.REGISTER, bytes(padding)))
        add = encode_change(Entry(("views",), Kind.COUNTER, 1))
        await simulation.put("eu1", DOCUMENT, b"k", text)
        simulation.cluster.machines["us3"].disk.slowness = 3 * EXTENSION_MS / SYNC_MS
        for _ in range(increments):
            await simulation.put("eu1", DOCUMENT, b"k", add)
            await simulation.passing(20)
        await simulation.passing(400)
        backlog = simulation.get_kernel("eu1").state.outbox.backlogs["us"]
        links = [batch.node for batch in backlog.in_flight.values()]
        assert bool(links) == waits
        assert len(set(links)) == len(links)

    ShippingSimulation().run(scenario)


@pytest.fixture
def few_pending(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(counters, "PENDING_MAX", 4)
    monkeypatch.setattr(documents, "PENDING_MAX", 4)


@pytest.mark.usefixtures("few_pending")
def test_a_long_outage_refuses_only_keyed_increments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "BACKLOG_AGE_MS_MAX", 500)

    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        async def add_keyed(node: str, key: bytes):
            return await simulation.send_put(
                node, DOCUMENT, b"k", ADD, name_operation(simulation, key)
            )

        heal = simulation.regions.isolate("us")
        for node in ("eu1", "us1"):  # a client fails over and repeats its increments
            for key in (b"a", b"b", b"c", b"d"):
                assert (await add_keyed(node, key)).kind == PUT_RESPONSE
            for _ in range(20):
                await simulation.put(node, DOCUMENT, b"k", ADD)
        assert count_entries(simulation) <= 10
        refusal = await add_keyed("eu1", b"e")
        assert (refusal.kind, refusal.code, refusal.unknown) == (FAILED, Code.NOT_SERVING, False)
        assert (await add_keyed("eu1", b"a")).kind == PUT_RESPONSE
        await simulation.passing(1500)
        heal()
        while (await add_keyed("eu1", b"e")).kind == FAILED:
            await simulation.passing(100)
        assert await read_total(simulation, eu) == 45

    ShippingSimulation().run(scenario)


@pytest.mark.usefixtures("few_pending")
def test_keyed_increments_continue_while_one_remote_owner_is_down() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        simulation.cluster.machines["us3"].kill()
        for number in range(12):
            await simulation.put(
                "eu1", DOCUMENT, b"k", ADD, name_operation(simulation, b"%d" % number)
            )
            await simulation.passing(80)
        assert count_entries(simulation) <= 6
        assert await eu.table("document").counter("k").get() == 12

    ShippingSimulation().run(scenario)
