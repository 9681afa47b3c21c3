"""What a purchase costs in store operations, and the shortcuts that keep that low."""

import asyncio
from typing import Any

import pytest
from shop.bank import Bank
from shop.scenario import ORDER_PATH, STOCK, ShopScenario, purchase
from shop.store import Fault
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, checkout_pb2, common_pb2, inventory_pb2, order_pb2
from dynamo_shop.domain.errors import FailedPrecondition, PeerFailed
from dynamo_shop.domain.orders import is_shipped
from dynamo_shop.services.inventory.reservations import RETENTION_MS
from dynamo_shop.services.inventory.servicer import InventoryService
from dynamo_shop.services.order import records
from dynamo_shop.services.order.logic import from_value
from dynamo_shop.services.order.servicer import OrderService
from dynamo_shop.services.payment.servicer import PaymentService
from dynamo_shop.services.registry import SERVICES

OPERATION_S = 0.001


async def open_shop(services: tuple[str, ...] = ORDER_PATH, stock: int = STOCK) -> ShopScenario:
    """Every store operation takes OPERATION_S, and nothing else takes time."""
    scenario = ShopScenario(1, faults=0.0, bank=Bank(), services=services)
    shop: Any = scenario.shop
    shop.delay = lambda: asyncio.sleep(0)

    async def count(table: str, writes: bool) -> None:
        shop.operations[table, writes] += 1
        await passing(OPERATION_S)

    shop.store.fault_hook = count
    await scenario.open(stock)
    return scenario


async def fill_cart(scenario: ShopScenario, name: str, key: str = "buy") -> Any:
    """Return the request that buys the cart."""
    add = cart_pb2.AddItemRequest(cart_id=name, product_id="mug", quantity=1, request_id=key)
    await scenario.ask("cart", "AddItem", add)
    request = purchase(name)
    request.idempotency_key = key
    return request


async def buy(scenario: ShopScenario, request: Any) -> None:
    checkout = await scenario.ask("checkout", "PlaceOrder", request)
    assert checkout.state == checkout_pb2.CHECKOUT_STATE_CONFIRMED


def has_order_events(scenario: ShopScenario) -> bool:
    return any(topic == b"orders" for topic, _ in scenario.shop.store.dump()["shop_event"])


def test_store_operations_and_round_trips_of_a_purchase() -> None:
    async def run() -> None:
        scenario, clock = await open_shop(), asyncio.get_running_loop().time
        for key in ("first", "second"):
            await buy(scenario, await fill_cart(scenario, "ann", key))
            await passing(0.4)
        request = await fill_cart(scenario, "ann")
        operations, started_s = scenario.shop.operations, clock()
        operations.clear()
        await buy(scenario, request)
        assert round((clock() - started_s) / OPERATION_S) == 13
        await passing(0.7)
        polled = ("shop_alarm", "shop_event", "shop_queue")
        reads = {name: n for (name, writes), n in operations.items() if not writes}
        assert {name: n for name, n in reads.items() if name not in polled} == {
            "shop_cart": 1,
            "shop_fraud": 1,
        }
        assert {name: n for (name, writes), n in operations.items() if writes} == {
            "shop_alarm": 2,
            "shop_cart": 1,
            "shop_claim": 1,
            "shop_event": 3,
            "shop_fraud": 1,
            "shop_order": 2,
            "shop_order_index": 1,
            "shop_order_of_user": 1,
            "shop_payment": 4,
            "shop_pick_job": 1,
            "shop_reservation": 3,
            "shop_saga": 3,
            "shop_shipment": 1,
            "shop_stock": 2,
        }

    run_virtually(run())


async def buy_for_delivery(scenario: ShopScenario, name: str) -> None:
    """As the gateway does, which makes the order wait for the warehouse."""
    request = await fill_cart(scenario, name)
    request.shipping_option = "standard"
    place = {"city": "Albany", "state": "NY", "postal_code": "12207", "country": "US"}
    request.address.CopyFrom(common_pb2.Address(street_address=f"1 {name} St", **place))
    await buy(scenario, request)


def count_writes(scenario: ShopScenario) -> int:
    return sum(n for (_, writes), n in scenario.shop.operations.items() if writes)


@pytest.mark.slow
def test_a_purchase_takes_at_most_45_writes_from_checkout_to_shipment_and_cleanup() -> None:
    """100 purchases, five a second, with default settings. A batch counts once for each item."""

    async def run() -> None:
        services = tuple(name for name in SERVICES if name not in ("search", "config"))
        scenario, count = await open_shop(services, stock=1_000), 100
        store = scenario.shop.store

        async def shop(number: int) -> None:
            await passing(number / 5)
            await buy_for_delivery(scenario, f"u{number}")

        await passing(5)
        scenario.shop.operations.clear()
        store.batched_writes = 0
        await asyncio.gather(*map(shop, range(count)))
        await passing(130)
        for pause_s in (900, RETENTION_MS / 1000):
            scenario.shop.processes[-1].kill()
            await passing(pause_s)
            scenario.shop.start()
            await passing(5)
        dump = store.dump()
        orders = [from_value(value) for (value,) in dump["shop_order"].values()]
        assert sum(map(is_shipped, orders)) == count
        assert not any(dump[name] for name in ("shop_saga", "shop_reservation", "shop_open_job"))
        assert not [slot for slot, _ in dump["shop_alarm"] if b"/" in slot]
        additions_to_carts = count
        assert count_writes(scenario) + store.batched_writes - additions_to_carts <= 45 * count

    run_virtually(run())


@pytest.mark.slow
def test_an_order_that_awaits_staff_only_moves_its_two_timers() -> None:
    async def run() -> None:
        scenario = await open_shop()
        scenario.shop.flags.apply({"warehouse.manual_picking": True})
        await buy_for_delivery(scenario, "ann")
        await passing(30)
        operations = scenario.shop.operations
        operations.clear()
        await passing(1_200)
        written = {table for table, writes in operations if writes}
        assert not written & {"shop_saga", "shop_order", "shop_pick_job", "shop_open_job"}
        kinds = [slot.partition(b"/") for slot, _ in scenario.shop.store.dump()["shop_alarm"]]
        assert sorted(kind for kind, slash, _ in kinds if slash) == [b"pick", b"saga"]

    run_virtually(run())


def test_order_is_fulfilled_although_its_deferred_event_is_lost(monkeypatch: Any) -> None:
    async def run() -> None:
        scenario = await open_shop()
        monkeypatch.setattr(records, "yield_to_foreground", asyncio.Event().wait)
        await buy(scenario, await fill_cart(scenario, "ann"))
        assert not has_order_events(scenario)
        await passing(45)
        assert len(scenario.check()) == 1

    run_virtually(run())


def test_callers_publish_their_orders_while_too_many_are_deferred(monkeypatch: Any) -> None:
    async def run() -> None:
        monkeypatch.setattr(records, "DEFERRED_MAX", 1)
        monkeypatch.setattr(records, "yield_to_foreground", asyncio.Event().wait)
        scenario = await open_shop()
        for name in ("taken", "queued", "published"):
            await buy(scenario, await fill_cart(scenario, name))
            assert has_order_events(scenario) == (name == "published")

    run_virtually(run())


def test_reservation_whose_timer_failed_holds_nothing_and_is_deleted() -> None:
    async def run() -> None:
        scenario = await open_shop()
        store, hook = scenario.shop.store, scenario.shop.store.fault_hook
        await buy(scenario, await fill_cart(scenario, "ann"))

        async def refuse_timers(table: str, writes: bool) -> Fault | None:
            return Fault.REFUSED if table == "shop_alarm" and writes else await hook(table, writes)

        store.fault_hook = refuse_timers
        lines = [{"product_id": "mug", "quantity": 1}]
        request = inventory_pb2.ReserveRequest(
            reservation_id="r", lines=lines, ttl_ms=1000, will_retry=True
        )
        reserving = scenario.front.stub("inventory", None).Reserve(request, timeout=1)
        (error,) = await asyncio.gather(reserving, return_exceptions=True)
        assert isinstance(error, PeerFailed)
        store.fault_hook = hook
        assert (b"r", b"") in store.dump()["shop_reservation"]
        assert store.dump()["shop_stock"][b"mug", b""][0][3] == []
        await scenario.ask("inventory", "Release", inventory_pb2.ReleaseRequest(reservation_id="r"))
        await scenario.recover(closed_s=RETENTION_MS / 1000)
        assert (b"r", b"") not in store.dump()["shop_reservation"]

    run_virtually(run())


def test_purchase_succeeds_although_every_optional_call_fails(monkeypatch: Any) -> None:
    """As with services of an earlier release."""

    async def refuse(*_: object) -> None:
        raise FailedPrecondition("UNIMPLEMENTED", "no such method")

    async def run() -> None:
        scenario = await open_shop()
        await buy(scenario, await fill_cart(scenario, "ann"))
        assert len(scenario.shop.store.dump()["shop_order_of_user"]) == 1
        await passing(1)
        assert len(scenario.check()) == 1

    monkeypatch.setattr(InventoryService, "PrepareReservation", refuse)
    monkeypatch.setattr(PaymentService, "PreparePayment", refuse)
    monkeypatch.setattr(OrderService, "PrepareOrder", refuse)
    run_virtually(run())


def test_prepared_order_is_listed_only_once_confirmed_and_then_once() -> None:
    async def run() -> None:
        scenario = await open_shop()
        await buy(scenario, await fill_cart(scenario, "ann"))
        listing = order_pb2.ListOrdersRequest(user_id="ann")
        (order,) = orders = (await scenario.ask("order", "ListOrders", listing)).orders
        for id in (order.order_id, "never-confirmed"):
            request = order_pb2.ConfirmOrderRequest(order=order)
            request.order.order_id, request.order.placed_ms = id, order.placed_ms - 1
            await scenario.ask("order", "PrepareOrder", request)
        assert (await scenario.ask("order", "ListOrders", listing)).orders == orders

    run_virtually(run())


def test_prepared_purchase_sets_one_timer_and_still_sees_a_later_claim() -> None:
    async def run() -> None:
        scenario = await open_shop()
        first = await fill_cart(scenario, "ann")
        second = purchase("ann")
        second.idempotency_key = "other-tab"
        fields = {name: getattr(second, name) for name in ("idempotency_key", "user_id", "cart_id")}
        preparation = checkout_pb2.PreparePurchaseRequest(**fields)
        await scenario.ask("checkout", "PreparePurchase", preparation)
        await passing(0.01)
        results = await asyncio.gather(
            *(scenario.ask("checkout", "PlaceOrder", each) for each in (first, second))
        )
        assert sorted(each.reason for each in results) == ["", "CART_SOLD"]
        timers = scenario.shop.store.dump()["shop_alarm"]
        assert sum(slot.startswith(b"saga/") for slot, _ in timers) == 2

    run_virtually(run())
