"""Outcome lookups, and repeats of a write that reach a second region."""

import pytest
from simulator.simulated_regions import DOCUMENT, SESSION, RegionSimulation

from dynamo.config import TableConfig
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.errors import Code, Failure
from dynamo.messages.kv import PUT
from dynamo.records.idempotency import keyed_operation
from dynamo.records.operation_token import encode_operation
from dynamo.records.record import operation_stamp
from dynamo_client import MSGPACK, Database

pytestmark = pytest.mark.slow

INCREMENT = encode_change(Entry((), Kind.COUNTER, 1))


def new_id(db: Database, key: bytes = b"") -> bytes:
    operation = db._operations.new_operation(0)
    return keyed_operation(operation_stamp(operation), key) if key else operation


async def send(db: Database, table: TableConfig, payload: bytes, id: bytes, strict: bool = False):
    """Send one attempt of a write with the caller's id, as the gRPC server does."""
    operations = db._operations
    place, body = operations.place(table.id, "k", b""), (None, payload, id, 0, strict)
    deadline_ms = operations.deadline_ms(2000)
    return await operations.call_coordinator(
        PUT, place, body, deadline_ms, is_write=True, trailer=(0,)
    )


def test_outcomes_are_final_in_every_region_and_unknown_while_one_is_away() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        eu = await simulation.connect_in("eu")
        us = await simulation.connect_in("us")
        applied, lost = new_id(eu), new_id(eu)
        ids = [encode_operation(SESSION.id, b"k", b"", each) for each in (applied, lost)]
        heal = simulation.regions.isolate("eu")
        await send(eu, SESSION, MSGPACK.encode(1), applied)
        assert [await us.outcome(each) for each in ids] == ["unknown", "unknown"]
        assert await eu.outcome(ids[0]) == "applied"
        heal()
        while (outcome := await us.outcome(ids[1])) == "unknown":
            await simulation.passing(100)
        assert (outcome, await us.outcome(ids[0])) == ("not applied", "applied")
        simulation.regions.isolate("eu")
        assert (await send(eu, SESSION, MSGPACK.encode(2), lost)).code is Code.WRITE_TOO_OLD

    RegionSimulation().run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("key", [b"", b"order-1042"])
def test_an_increment_that_two_regions_take_counts_once(key: bytes) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await simulation.passing(500)
        heal, packed = simulation.regions.isolate("eu"), new_id(eu)
        for db in (eu, us):
            response = await send(db, DOCUMENT, INCREMENT, new_id(db, key) if key else packed)
            assert not isinstance(response, Failure)
            for _ in range(2):
                await db.table("document").counter("k").add()
        heal()
        for db in (eu, us, eu, us):
            await simulation.passing(3000)
            await db.table("document").counter("k").add()
        await simulation.passing(2000)
        assert [await db.table("document").counter("k").get() for db in (eu, us)] == [9, 9]

    RegionSimulation().run(scenario)


@pytest.mark.long
def test_a_strict_repeat_never_undoes_a_later_write_of_another_region() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")

        async def repeat(key: bytes):
            return await send(us, SESSION, MSGPACK.encode("first"), new_id(us, key), strict=True)

        await simulation.passing(500)
        await send(eu, SESSION, MSGPACK.encode("first"), new_id(eu, b"key"))
        await eu.table("session").put("k", "later")
        assert not isinstance(await repeat(b"key"), Failure)  # before either write has arrived
        assert (await us.table("session").get("k")).value == "later"
        simulation.regions.isolate("eu")
        assert "cannot be asked" in (await repeat(b"other key")).message
        assert (await us.table("session").get("k")).value == "later"

    RegionSimulation().run(scenario)
