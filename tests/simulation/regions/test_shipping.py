"""Writes of local tables reach the other regions once, without anti-entropy."""

import asyncio
import os

import pytest
from simulator.simulated_shipping import (
    CART,
    DOCUMENT,
    TWO_REGIONS,
    WITH_FALLBACKS,
    ShippingSimulation,
)

from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.limits import SHIPMENT_LINGER_MS, TICK_MS
from dynamo.records.codec import decode_record
from dynamo.regions import outbox, shipper, write_pacer
from dynamo_client import Database

pytestmark = pytest.mark.slow

US = ("us1", "us2", "us3")


def test_every_kind_of_write_is_shipped() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        cart, document = eu.table("cart"), eu.table("document")
        await cart.put("touched", 1, ttl="1h")
        await cart.put("deleted", 1)
        await simulation.settle()
        await cart.put("put", 1)
        await cart.delete("deleted")
        assert await cart.touch("touched", ttl="2h")
        await cart.batch_put([(f"batch {number}", number) for number in range(20)])
        await asyncio.gather(*(cart.put(f"group {number}", number) for number in range(20)))
        await document.counter("counter").add(2)
        await simulation.wait_for_watermark()
        items = [(CART, key) for key in (b"put", b"deleted", b"touched")] + [(DOCUMENT, b"counter")]
        items += [(CART, b"%s %d" % (kind, n)) for kind in (b"batch", b"group") for n in range(20)]
        for item in items:
            (record,) = {simulation.get_record(node, *item) for node in ("eu1", "eu2", *US)}
            assert record is not None

    ShippingSimulation().run(scenario)


def test_a_lone_write_leaves_when_its_linger_ends() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.settle()
        for number in range(20):
            await simulation.put("eu1", CART, b"%d" % number, b"v")
            backlog = simulation.get_kernel("eu1").state.outbox.backlogs["us"]
            assert backlog.waiting
            await simulation.passing(SHIPMENT_LINGER_MS + 2 * TICK_MS)
            assert not backlog.waiting
            await simulation.passing(number)

    ShippingSimulation().run(scenario)


def test_a_write_coordinated_by_a_fallback_is_shipped() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        owners = simulation.list_owners_in("eu", CART, b"k")
        fallback = next(f"eu{n}" for n in range(1, 6) if f"eu{n}" not in owners)
        for owner in owners:
            simulation.cluster.machines[owner].kill()
        await simulation.passing(1500)  # a fallback refuses writes from around its start
        await simulation.put(fallback, CART, b"k", b"v")
        remote = set(simulation.list_owners_in("us", CART, b"k"))
        await simulation.until(lambda: simulation.list_holders(CART, b"k") == remote)

    ShippingSimulation(shape=WITH_FALLBACKS).run(scenario)


@pytest.mark.long
def test_a_write_crosses_the_wan_once_and_the_lag_stays_below_a_second() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.settle()
        before, lags, writes = simulation.count_wan_bytes("eu", "us"), [], []
        for number in range(1500):  # 500 a second
            node, key = f"eu{number % 3 + 1}", b"%d" % number
            writes.append(asyncio.create_task(simulation.put(node, CART, key, os.urandom(1024))))
            await simulation.passing(2)
            lags += [simulation.get_status(node, "eu")["lag_ms"] for node in US]
        await asyncio.gather(*writes)
        await simulation.wait_for_watermark()
        record = simulation.get_record("us1", CART, b"0")
        records = (simulation.count_wan_bytes("eu", "us") - before) / len(record) / len(writes)
        print(f"{records:.3f} records per write; longest lag {max(lags)} ms")
        assert 1 < records <= 1.2
        assert max(lags) < 1000

    ShippingSimulation().run(scenario)


def test_a_backlog_is_sent_in_several_bounded_shipments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shipper, "BATCH_WRITES_MAX", 2)
    monkeypatch.setattr(shipper, "WINDOW_BYTES_MAX", 8 << 10)

    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        heal = simulation.regions.isolate("us")
        for number in range(60):
            await simulation.put("eu1", CART, b"%d" % number, bytes(1024))
        await simulation.passing(60)
        in_flight = simulation.get_kernel("eu1").state.outbox.backlogs["us"].in_flight
        for node in US:
            sizes = [batch.size for batch in in_flight.values() if batch.node == node]
            assert len(sizes) > 1
            assert 8 << 10 <= sum(sizes) < 10 << 10
        assert simulation.get_status("eu1", "us")["unshipped"] == 60
        heal()
        await simulation.wait_for_watermark()
        assert simulation.counts["watermark checks"] == 60

    ShippingSimulation().run(scenario)


@pytest.mark.parametrize(
    ("limit", "value"), [("BACKLOG_BYTES_MAX", 4000), ("BACKLOG_AGE_MS_MAX", 500)]
)
def test_a_backlog_at_its_limit_is_left_to_anti_entropy(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(outbox, limit, value)

    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        heal = simulation.regions.isolate("us")
        await simulation.passing(700)
        for number in range(30):
            await simulation.put("eu1", CART, b"%d" % number, b"v")
        await simulation.passing(800)
        assert simulation.get_status("eu1", "us")["unshipped"] < 15
        heal()
        await simulation.wait_for_watermark()
        assert simulation.counts["watermark checks"] == 30

    ShippingSimulation().run(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize("case", ["puts", "batches", "outage", "PAUSED_MAX", "PAUSE_MS_MAX"])
def test_writers_that_outrun_shipping_slow_down(monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    monkeypatch.setattr(shipper, "WINDOW_BYTES_MAX", 1)
    monkeypatch.setattr(outbox, "BACKLOG_BYTES_MAX", 100 << 10)
    monkeypatch.setattr(write_pacer, "FREE_BYTES", 4 << 10)
    monkeypatch.setattr(write_pacer, "RAMP_BYTES", 40 << 10)
    if case.isupper():
        monkeypatch.setattr(write_pacer, case, 0)

    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.settle()
        kernels = [simulation.get_kernel(f"eu{n}") for n in (1, 2, 3)]
        backlogs = [each.state.outbox.backlogs["us"] for each in kernels]
        before = sum(each.losses for each in backlogs)
        heal = simulation.regions.isolate("us") if case == "outage" else lambda: None
        for number in range(160):
            if number == 10:  # or this small backlog would be full before the first response
                await simulation.passing(200)
            if case == "batches":
                await eu.table("cart").batch_put([(f"{number} {at}", bytes(1024)) for at in "abc"])
            else:
                await simulation.put("eu1", CART, b"%d" % number, bytes(1024))
        has_overflowed = sum(each.losses for each in backlogs) > before
        assert has_overflowed == (case not in ("puts", "batches"))
        heal()
        await simulation.wait_for_watermark()

    ShippingSimulation().run(scenario)


def test_a_backlog_survives_a_change_of_quorums() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        simulation.regions.isolate("us")
        await simulation.put("eu1", CART, b"k", b"v")
        await simulation.passing(700)
        kernel = simulation.get_kernel("eu1")
        altering = asyncio.create_task(eu.alter_table("cart", w=3))
        await simulation.until(lambda: simulation.get_kernel("eu1") is not kernel)
        assert simulation.get_status("eu1", "us")["unshipped"] == 1
        altering.cancel()

    ShippingSimulation().run(scenario)


def test_a_write_repeated_in_another_region_adds_no_sibling() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        heal, operation, cart = (
            simulation.regions.isolate("us"),
            simulation.new_operation(),
            eu.table("cart"),
        )
        for node in ("eu1", "us1"):
            await simulation.put(node, CART, b"k", b"\x01", operation)
        await cart.put("k", 2, (await cart.get("k")).context)
        heal()
        await simulation.wait_for_watermark("us", "eu1")
        assert list((await cart.get("k")).values) == [2]

    ShippingSimulation().run(scenario)


def test_gaps_are_closed_only_when_every_region_agrees() -> None:
    add = encode_change(Entry((), Kind.SET, b"x"))

    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        def count_gaps() -> int:
            record = decode_record(simulation.get_record("eu1", DOCUMENT, b"k"))
            return sum(map(len, record.history.gaps.values()))

        machine = simulation.cluster.machines["eu1"]
        for crashes in range(3):
            if crashes:
                machine.kill()
                machine.start()
                await simulation.until(simulation.cluster.is_quiet)
            if crashes == 2:
                heal = simulation.regions.isolate("us")
            await simulation.put("eu1", DOCUMENT, b"k", add)
        await simulation.passing(1000)
        assert count_gaps() == 3, "one from the first write, and one from each crash"
        heal()
        await simulation.until(simulation.cluster.is_quiet)
        await simulation.put("eu1", DOCUMENT, b"k", add)
        await simulation.until(lambda: count_gaps() == 0)

    ShippingSimulation().run(scenario)


@pytest.mark.long
def test_shipping_keeps_pace_with_writers_that_never_pause() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.settle()
        began_ms = simulation.clock.wall_ms()
        for batch in range(200):
            await eu.table("cart").batch_put([(f"{batch} {n}", bytes(500)) for n in range(100)])
            assert sum(simulation.get_status(f"eu{n}", "us")["unshipped"] for n in (1, 2, 3)) < 4000
            assert simulation.get_status("us1", "eu")["lag_ms"] < 1000
        assert simulation.clock.wall_ms() - began_ms < 5000, "the load is under 4,000 a second"
        await simulation.wait_for_watermark()

    # The simulator's usual memtable would itself limit the load to about that rate.
    options = TWO_REGIONS.options._replace(memory_bytes_max=2 << 20)
    ShippingSimulation(shape=TWO_REGIONS._replace(options=options)).run(scenario)
