"""Orders: every pair of states, one order for one id, and a customer's list."""

from collections.abc import AsyncIterator, Mapping
from typing import Any

import pytest
import pytest_asyncio
from shop_world import Shop, running_shop

from dynamo_protos.shop import common_pb2, order_pb2, order_pb2_grpc
from dynamo_shop.domain.errors import Full, PeerFailed, Precluded, Refused
from dynamo_shop.domain.recipients import TEXT_CHARS_MAX
from dynamo_shop.order import logic
from dynamo_shop.order.servicer import PAGE_MAX
from dynamo_shop.runtime.peers import asked


def usd(units: int) -> common_pb2.Money:
    return common_pb2.Money(currency_code="USD", units=units)


def order(order_id: str = "o1", user_id: str = "ann", placed_ms: int = 5) -> order_pb2.Order:
    return order_pb2.Order(
        order_id=order_id,
        user_id=user_id,
        email="ann@example.com",
        lines=[order_pb2.OrderLine(product_id="mug", quantity=2, price=usd(8))],
        shipping_cost=usd(9),
        total=usd(25),
        payment_id="p1",
        placed_ms=placed_ms,
    )


MACHINES: list[tuple[str, Any, Mapping[int, tuple[int, ...]]]] = [
    ("state", order_pb2.OrderState, logic.ORDER),
    ("payment_state", order_pb2.OrderPaymentState, logic.PAYMENT),
    ("fulfilment_state", order_pb2.FulfilmentState, logic.FULFILMENT),
]


@pytest.mark.parametrize(("field", "states", "legal"), MACHINES, ids=lambda given: str(given)[:16])
def test_every_pair_of_states_is_legal_or_refused(
    field: str, states: Any, legal: Mapping[int, tuple[int, ...]]
) -> None:
    known = [state for state in states.values() if state]
    assert set(legal) | {each for after in legal.values() for each in after} == set(known)
    for before in known:
        for after in known:
            # What the machines forbid each other is tested below.
            at = logic.confirmed(order())
            at.payment_state = order_pb2.ORDER_PAYMENT_STATE_CAPTURED
            if field == "state":
                at.fulfilment_state = order_pb2.FULFILMENT_STATE_RETURNED
            setattr(at, field, before)
            wanted = order_pb2.AdvanceRequest(order_id="o1", **{field: after})
            if after == before or after in legal.get(before, ()):
                assert getattr(logic.advanced(at, wanted), field) == after
            else:
                with pytest.raises(Precluded, match="cannot go from"):
                    logic.advanced(at, wanted)


def test_what_was_sent_is_not_cancelled_and_what_is_open_not_completed() -> None:
    at = logic.confirmed(order())
    complete = order_pb2.AdvanceRequest(state=order_pb2.ORDER_STATE_COMPLETED)
    with pytest.raises(Precluded, match="delivered and paid"):
        logic.advanced(at, complete)
    shipped = order_pb2.AdvanceRequest(
        fulfilment_state=order_pb2.FULFILMENT_STATE_SHIPPED, tracking_id="t1"
    )
    sent = logic.advanced(at, shipped)
    assert sent.tracking_id == "t1"
    with pytest.raises(Precluded, match="was sent"):
        logic.advanced(sent, order_pb2.AdvanceRequest(state=order_pb2.ORDER_STATE_CANCELLED))


def test_a_total_is_the_sum_in_one_currency() -> None:
    wrong = order()
    wrong.total.units = 24
    with pytest.raises(Refused, match="not the sum"):
        logic.confirmed(wrong)
    wrong.total.CopyFrom(common_pb2.Money(currency_code="EUR", units=25))
    with pytest.raises(Refused, match="one currency"):
        logic.confirmed(wrong)


def test_an_order_has_so_many_lines() -> None:
    many = order()
    many.lines.extend([many.lines[0]] * logic.LINES_MAX)
    with pytest.raises(Full):
        logic.confirmed(many)
    many = order()
    many.address.city = "x" * (TEXT_CHARS_MAX + 1)
    with pytest.raises(Full):
        logic.confirmed(many)


class Client:
    """Calls of the service."""

    def __init__(self, shop: Shop) -> None:
        self._stub: Any = order_pb2_grpc.OrderServiceStub(shop.channel)

    async def confirm(self, said: order_pb2.Order) -> Any:
        return await asked(self._stub.ConfirmOrder, order_pb2.ConfirmOrderRequest(order=said), 1000)

    async def listed(self, user_id: str, limit: int = 0, token: str = "") -> Any:
        request = order_pb2.ListOrdersRequest(user_id=user_id, limit=limit, page_token=token)
        return await asked(self._stub.ListOrders, request, 1000)

    async def advance(self, **wanted: Any) -> Any:
        return await asked(self._stub.Advance, order_pb2.AdvanceRequest(**wanted), 1000)


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    async with running_shop(names=["order"]) as shop:
        yield Client(shop)


async def test_one_id_is_one_order_however_far_it_is(client: Client) -> None:
    first = await client.confirm(order())
    assert first.state == order_pb2.ORDER_STATE_CONFIRMED
    sent = order_pb2.FULFILMENT_STATE_SHIPPED
    await client.advance(order_id="o1", fulfilment_state=sent, tracking_id="t")
    again = await client.confirm(order())
    assert (again.fulfilment_state, again.tracking_id) == (sent, "t")
    with pytest.raises(PeerFailed) as failed:
        await client.confirm(order(user_id="bob"))
    assert failed.value.reason == "IDEMPOTENCY_MISMATCH"
    assert list((await client.listed("bob")).orders) == [], "another customer's order is not his"
    with pytest.raises(PeerFailed, match="there is no order"):
        await client.advance(order_id="o2", fulfilment_state=sent)


async def test_a_customers_orders_come_in_pages(client: Client) -> None:
    for number in range(5):
        await client.confirm(order(f"o{number}", placed_ms=number))
    seen, token = [], ""
    while True:
        page = await client.listed("ann", 2, token)
        seen += [each.order_id for each in page.orders]
        token = page.next_page_token
        if not token:
            break
    assert seen == ["o4", "o3", "o2", "o1", "o0"]
    for limit, said in ((PAGE_MAX + 1, ""), (2, "nonsense")):
        with pytest.raises(PeerFailed):
            await client.listed("ann", limit, said)
