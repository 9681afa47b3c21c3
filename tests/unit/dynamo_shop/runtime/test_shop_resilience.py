"""Circuit breakers, bulkheads, load shedding and the cache."""

import asyncio
from contextlib import AsyncExitStack

import grpc
import pytest
from shop.server import running_shop
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, catalog_pb2, catalog_pb2_grpc
from dynamo_shop.domain.errors import Busy, PeerFailed
from dynamo_shop.domain.settings import Feature
from dynamo_shop.runtime.flags import Flags
from dynamo_shop.runtime.load import RATE_MIN, TICK_S, LoadMonitor
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.traffic import SLOTS, WAITING_MAX, Bulkheads, Traffic
from dynamo_shop.runtime.transport.breaker import OPEN_S_MAX, Breaker
from dynamo_shop.util.cache import Cache


def test_successes_do_not_reset_the_breaker_window():
    breaker = Breaker()
    for at_s in range(4):
        breaker.record_failure(at_s)
    breaker.record_success()
    assert breaker.allow(9)
    breaker.record_failure(10)
    assert not breaker.allow(10)


def test_five_failures_in_eleven_seconds_leave_the_breaker_closed():
    breaker = Breaker()
    for at_s in (0, 3, 6, 9, 11):
        breaker.record_failure(at_s)
    assert breaker.allow(11)


def test_open_breaker_admits_single_probes_with_backoff():
    breaker = Breaker()
    for _ in range(5):
        breaker.record_failure(0)
    probes = [at_s for at_s in range(100) for _ in range(2) if breaker.allow(at_s)]
    assert probes == [1, 3, 7, 15, 31, 31 + OPEN_S_MAX, 31 + 2 * OPEN_S_MAX]
    breaker.record_success()
    assert breaker.allow(100)
    assert breaker.allow(100)


async def _get_reasons(peers, traffic, count):
    catalog, reasons = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub), []
    async with Bulkheads(LoadMonitor()).admit(traffic):
        for _ in range(count):
            with pytest.raises(PeerFailed) as raised:
                await call_peer(
                    catalog.GetProduct, catalog_pb2.GetProductRequest(product_id="x"), 9000
                )
            reasons.append(raised.value.reason)
    return reasons


async def test_dead_peer_opens_the_breaker_for_browsing_but_not_checkout(tmp_path):
    async with Peers(f"unix:{tmp_path}/absent") as peers:
        assert await _get_reasons(peers, Traffic.BROWSE, 6) == [
            *["UNAVAILABLE"] * 5,
            "CIRCUIT_OPEN",
        ]
        assert await _get_reasons(peers, Traffic.CHECKOUT, 6) == ["UNAVAILABLE"] * 6


async def test_callers_errors_do_not_open_the_breaker():
    async with running_shop() as shop, Peers(f"127.0.0.1:{shop.server.port}") as peers:
        assert await _get_reasons(peers, Traffic.BROWSE, 7) == ["NOT_FOUND"] * 7


async def test_search_flood_leaves_other_slots_free():
    bulkheads, release, admitted = Bulkheads(LoadMonitor()), asyncio.Event(), []

    async def search():
        async with bulkheads.admit(Traffic.SEARCH):
            admitted.append(1)
            await release.wait()

    flood = [asyncio.create_task(search()) for _ in range(SLOTS[Traffic.SEARCH] + WAITING_MAX)]
    await asyncio.sleep(0)
    assert len(admitted) == SLOTS[Traffic.SEARCH]
    with pytest.raises(Busy):
        await search()
    async with AsyncExitStack() as stack:
        for traffic in (Traffic.CHECKOUT, Traffic.BROWSE):
            for _ in range(SLOTS[traffic]):
                await stack.enter_async_context(bulkheads.admit(traffic))
    release.set()
    await asyncio.gather(*flood, return_exceptions=True)


def _offer(load, rate, lag_s, seconds):
    """Offer browsing at `rate`; return the rate admitted in the last second."""
    admitted = []
    for _ in range(round(seconds / TICK_S)):
        admitted.append(sum(load.admit_browsing() for _ in range(round(rate * (TICK_S + lag_s)))))
        load.tick(TICK_S + lag_s)
    return sum(admitted[-10:]) / (10 * (TICK_S + lag_s))


def test_overload_sheds_browsing_and_features_then_recovers():
    load = LoadMonitor()
    flags = Flags(load)
    assert _offer(load, 1000, 0, 2) == pytest.approx(1000)
    assert flags.is_enabled(Feature.RECOMMENDATIONS)
    assert _offer(load, 1000, 0.1, 5) == pytest.approx(RATE_MIN, rel=0.1)
    assert not any(map(flags.is_enabled, Feature))
    assert _offer(load, 1000, 0, 10) == pytest.approx(1000)
    assert all(map(flags.is_enabled, Feature))


def test_lag_without_traffic_sheds_nothing():
    load = LoadMonitor()
    assert _offer(load, 20, 0.4, 5) == pytest.approx(20)
    assert not load.is_degraded


async def test_overloaded_server_sheds_by_the_callers_class():
    async with running_shop() as shop:
        load = shop.server.running[0].servicer.calls.load
        _offer(load, 1000, 0.1, 5)
        while load.admit_browsing():
            pass
        request = cart_pb2.GetCartRequest(cart_id="alice")
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await shop.carts.GetCart(request, metadata=[("shop-traffic", "browse")])
        assert raised.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert not (await shop.carts.GetCart(request, timeout=30)).lines


async def test_concurrent_misses_share_one_load():
    cache, loads = Cache(10, 60), []

    async def load():
        loads.append(1)
        await asyncio.sleep(0)
        if len(loads) == 1:
            raise OSError
        return "value"

    results = await asyncio.gather(*(cache.get(1, load) for _ in range(50)), return_exceptions=True)
    assert isinstance(results[0], OSError)
    assert results[1:] == ["value"] * 49
    assert len(loads) == 2


async def test_invalidation_discards_a_load_in_flight():
    cache = Cache(10, 60)

    async def load():
        cache.invalidate(1)
        return "stale"

    assert await cache.get(1, load) == "stale"
    assert cache.peek(1) is None


@pytest.mark.parametrize(("checkout_s", "is_shed"), [(0.05, False), (0.4, True)])
def test_slow_checkouts_shed_browsing_without_loop_lag(checkout_s, is_shed):
    load = LoadMonitor()
    for _ in range(20):
        load.record_checkout(checkout_s)
        _offer(load, 1000, 0, TICK_S)
    assert (_offer(load, 1000, 0, 1) < 500) is is_shed


def test_isolated_slow_checkouts_shed_nothing():
    load = LoadMonitor()
    for _ in range(5):
        _offer(load, 1000, 0, 1)
        load.record_checkout(0.4)
        _offer(load, 1000, 0, TICK_S)
        assert not load.is_degraded


def test_one_burst_of_slow_checkouts_sheds_nothing():
    load = LoadMonitor()
    _offer(load, 1000, 0, 1)
    for _ in range(3):
        load.record_checkout(0.3)
        _offer(load, 1000, 0, TICK_S)
        assert not load.is_degraded


def test_one_pause_sheds_nothing():
    load = LoadMonitor()
    _offer(load, 1000, 0, 1)
    _offer(load, 1000, 0.3, TICK_S)
    for _ in range(10):
        _offer(load, 1000, 0, TICK_S)
        assert not load.is_degraded


@pytest.mark.parametrize(("overload_s", "is_over"), [(0.2, True), (5, False)])
def test_features_return_sooner_after_a_short_overload(overload_s, is_over):
    load = LoadMonitor()
    _offer(load, 60, 0, 2)
    _offer(load, 60, 0.1, overload_s)
    assert load.is_degraded
    _offer(load, 60, 0, 2)
    assert load.is_degraded is not is_over


def test_a_quiet_monitor_ticks_less_often_and_sees_no_lag(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        load, ticks = LoadMonitor(), list[float]()
        tick = load.tick
        monkeypatch.setattr(load, "tick", lambda s, extra_s: (ticks.append(s), tick(s, extra_s)))
        task = asyncio.create_task(load.run())
        await passing(2.25)
        assert (len(ticks), load.lag_s) == (4, pytest.approx(0, abs=1e-6))
        for _ in range(50):
            load.admit_browsing()
            await passing(0.02)
        assert ticks[-1] == pytest.approx(TICK_S)
        task.cancel()

    run_virtually(run())
