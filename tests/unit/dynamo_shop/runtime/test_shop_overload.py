"""What the gateway and the services do when one of them, or the store, is overloaded."""

from pathlib import Path

import pytest
from shop.gateway import running_gateway

from dynamo_shop.runtime.load import RECOVERY_S, SLOW_CALLS, SLOW_S, TICK_S, LoadMonitor


def overload(load: LoadMonitor) -> None:
    for lag_s in (1, 1, None):
        for _ in range(1000):
            load.admit_browsing()
        if lag_s:
            load.tick(lag_s)


def slow_down(load: LoadMonitor, calls: int = SLOW_CALLS) -> None:
    for _ in range(calls):
        load.record_browsing(SLOW_S)
    load.tick(TICK_S)


def test_slow_browsing_degrades_without_shedding_then_recovers():
    load = LoadMonitor()
    slow_down(load, SLOW_CALLS - 1)
    assert not load.is_degraded
    slow_down(load, 1)
    assert load.is_degraded
    assert all(load.admit_browsing() for _ in range(10))
    for _ in range(round(RECOVERY_S / TICK_S) + 1):
        load.tick(TICK_S)
    assert not load.is_degraded


@pytest.mark.slow
async def test_overloaded_gateway_sheds_before_routing_but_still_sells(tmp_path: Path):
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        ann = await web.sign_up("ann")
        overload(web.gateway.load)
        for path in ("/api/products/mug", "/api/search?query=mug"):
            shed = await ann.get(path)
            assert (shed.status_code, shed.json()["error"]["reason"]) == (503, "BUSY")
            assert shed.headers["retry-after"] == "1"
            assert shed.headers["x-content-type-options"] == "nosniff"
        page = await ann.get("/", headers={"accept": "text/html"})
        assert (page.status_code, 'href="/cart"' in page.text) == (503, True)
        read = web.gateway.metrics.registry.get_sample_value
        assert read("shop_call_seconds_count", {"method": "shed", "code": "503"}) == 3
        for path in ("/healthz", "/static/shop.css", "/cart"):
            assert (await ann.get(path)).status_code == 200
        assert await ann.buy("mug")


@pytest.mark.slow
async def test_degraded_gateway_turns_features_off_in_the_services(tmp_path: Path):
    async with running_gateway(tmp_path) as web:
        guest = web.guest()
        assert not (await guest.ok("GET", "/api/top-sellers"))["degraded"]
        slow_down(web.gateway.load)
        assert (await guest.ok("GET", "/api/top-sellers"))["degraded"]
        assert (await guest.ok("GET", "/api/search/suggestions?prefix=mu"))["degraded"]
        web.gateway.load.tick(RECOVERY_S)
        assert not (await guest.ok("GET", "/api/top-sellers"))["degraded"]


@pytest.mark.slow
async def test_gateway_takes_over_shedding_from_an_overloaded_service(tmp_path: Path):
    async with running_gateway(tmp_path) as web:
        overload(web.shop.server.running[0].servicer.calls.load)
        guest = web.guest()
        for _ in range(20):
            assert (await guest.get("/api/featured")).status_code == 503
        web.gateway.load.tick(TICK_S)
        assert not all(web.gateway.load.admit_browsing() for _ in range(20))
