"""Sessions read their writes in another region, or fail (failure schedule 5)."""

import time
from zlib import crc32

import msgpack
import pytest
from simulator.simulated_regions import RegionSimulation

from dynamo.records import sessions
from dynamo.records.session_regions import RegionVisits
from dynamo.records.sessions import SessionState
from dynamo_client import Database, InvalidRequest, QuorumNotReached

pytestmark = pytest.mark.slow


async def delete_behind_a_cut(simulation: RegionSimulation, eu: Database):
    """Return a client in us, the token of a delete that us lacks, and the end of the cut."""
    us = await simulation.connect_in("us")
    context = await eu.table("cart").put("k", "tea")
    while not (await us.table("cart").get("k", r=3)).found:
        await simulation.passing(50)
    heal = simulation.regions.isolate("eu")
    session = eu.session()
    await session.table("cart").delete("k", context)
    return us, session.token(), heal


def test_a_deleted_item_does_not_return_in_another_region() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, token, heal = await delete_behind_a_cut(simulation, eu)
        cart = us.session(token).table("cart")
        with pytest.raises(QuorumNotReached, match="start a new session"):
            await cart.get("k", timeout_ms=300)
        with pytest.raises(QuorumNotReached, match="start a new session"):
            await anext(aiter(cart.query("k", timeout_ms=300)))
        await cart.put("other", 1)
        assert (await cart.get("other")).value == 1
        heal()
        assert not (await cart.get("k", timeout_ms=20_000)).found
        assert [entry async for entry in cart.query("k", timeout_ms=20_000)] == []

    RegionSimulation().run(scenario)


@pytest.mark.long
def test_without_the_watermark_it_would(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, token, _ = await delete_behind_a_cut(simulation, eu)
        assert (await us.session(token).table("cart").get("k")).found

    monkeypatch.setattr(RegionVisits, "covers_item", lambda *_: True)
    RegionSimulation().run(scenario)


@pytest.mark.long
def test_an_item_that_the_token_omits_waits_only_for_its_own_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        session = eu.session()
        cart = session.table("cart")
        await cart.put("old", 1)
        await simulation.passing(3000)
        simulation.regions.isolate("eu")
        await cart.put("stranded", 2)
        early = session.token()
        await cart.put("latest", 3)
        assert (await us.session(early).table("cart").get("old")).value == 1
        with pytest.raises(QuorumNotReached):
            await us.session(session.token()).table("cart").get("stranded")
        # The isolated region needs no watermark for a session that never left it.
        assert (await eu.session(session.token()).table("cart").get("stranded")).value == 2
        assert len([entry async for entry in cart.query("latest")]) == 1

    monkeypatch.setattr(sessions, "TOKEN_ITEMS_MAX", 2)
    RegionSimulation().run(scenario)


@pytest.mark.long
def test_a_read_in_flight_is_checked_in_the_region_that_answers() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        us = await simulation.connect_in("us", regions=["us", "ap"], timeout_ms=6000)
        context = await us.table("cart").put("k", "tea")
        await simulation.passing(1000)
        simulation.regions.isolate("us", "eu")
        for machine in simulation.regions.list_machines("us"):
            for other in simulation.regions.list_machines("ap"):
                simulation.cluster.network.silence(machine.name, other.name)
        cart = us.session().table("cart")
        await cart.delete("k", context)
        simulation.regions.freeze("us")
        with pytest.raises(QuorumNotReached, match="start a new session"):
            await cart.get("k")
        assert us.region == "ap"

    RegionSimulation().run(scenario)


@pytest.mark.long
def test_a_token_without_regions_may_come_from_any() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, token, heal = await delete_behind_a_cut(simulation, eu)
        format, has_evicted, items = msgpack.unpackb(token[:-4])
        cart = us.session(seal((format, has_evicted, items[:-1]))).table("cart")
        with pytest.raises(QuorumNotReached):
            await cart.get("k")
        heal()
        assert not (await cart.get("k", timeout_ms=20_000)).found

    RegionSimulation().run(scenario)


@pytest.mark.parametrize(
    "visits", [None, (0.0, [(8, 1.0, 1.0)]), (0.0, [(0, float("nan"), 0.0)]), (float("inf"), [])]
)
def test_a_token_with_malformed_visits_is_refused(visits: object) -> None:
    item = ((sessions.VISITS_TABLE, msgpack.packb(visits), b""), b"", True, 1.0)
    with pytest.raises(InvalidRequest):
        SessionState(time.time, seal((sessions.FORMAT, False, [item])))


def seal(fields: object) -> bytes:
    body = msgpack.packb(fields)
    return body + crc32(body).to_bytes(4, "big")
