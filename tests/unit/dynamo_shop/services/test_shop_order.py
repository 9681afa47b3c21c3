"""Order state transitions, idempotent confirmation and listing."""

from collections.abc import AsyncIterator, Mapping
from typing import Any

import pytest
import pytest_asyncio
from shop.server import Shop, running_shop

from dynamo_protos.shop import common_pb2, order_pb2, order_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, PeerFailed
from dynamo_shop.domain.recipients import TEXT_CHARS_MAX
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.order import logic
from dynamo_shop.services.order.servicer import PAGE_MAX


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
            # Constraints between the state machines are tested below.
            current = logic.confirm_order(order())
            current.payment_state = order_pb2.ORDER_PAYMENT_STATE_CAPTURED
            if field == "state":
                current.fulfilment_state = order_pb2.FULFILMENT_STATE_RETURNED
            setattr(current, field, before)
            transition = order_pb2.AdvanceRequest(order_id="o1", **{field: after})
            if after == before or after in legal.get(before, ()):
                assert getattr(logic.advance_order(current, transition), field) == after
            else:
                with pytest.raises(FailedPrecondition, match="cannot go from"):
                    logic.advance_order(current, transition)


def test_shipped_order_cannot_cancel_and_open_order_cannot_complete() -> None:
    current = logic.confirm_order(order())
    complete = order_pb2.AdvanceRequest(state=order_pb2.ORDER_STATE_COMPLETED)
    with pytest.raises(FailedPrecondition, match="delivered and paid"):
        logic.advance_order(current, complete)
    shipped = order_pb2.AdvanceRequest(
        fulfilment_state=order_pb2.FULFILMENT_STATE_SHIPPED, tracking_id="t1"
    )
    sent = logic.advance_order(current, shipped)
    assert sent.tracking_id == "t1"
    with pytest.raises(FailedPrecondition, match="shipped order cannot be cancelled"):
        logic.advance_order(sent, order_pb2.AdvanceRequest(state=order_pb2.ORDER_STATE_CANCELLED))


def test_a_total_is_the_sum_in_one_currency() -> None:
    wrong = order()
    wrong.total.units = 24
    with pytest.raises(InvalidArgument, match="not the sum"):
        logic.confirm_order(wrong)
    wrong.total.CopyFrom(common_pb2.Money(currency_code="EUR", units=25))
    with pytest.raises(InvalidArgument, match="one currency"):
        logic.confirm_order(wrong)


def test_order_size_limits() -> None:
    many = order()
    many.lines.extend([many.lines[0]] * logic.LINES_MAX)
    with pytest.raises(LimitExceeded):
        logic.confirm_order(many)
    many = order()
    many.address.city = "x" * (TEXT_CHARS_MAX + 1)
    with pytest.raises(LimitExceeded):
        logic.confirm_order(many)


class Client:
    def __init__(self, shop: Shop) -> None:
        self._stub: Any = order_pb2_grpc.OrderServiceStub(shop.channel)

    async def confirm(self, submitted: order_pb2.Order) -> Any:
        return await call_peer(
            self._stub.ConfirmOrder, order_pb2.ConfirmOrderRequest(order=submitted), 1000
        )

    async def list_orders(self, user_id: str, limit: int = 0, token: str = "") -> Any:
        request = order_pb2.ListOrdersRequest(user_id=user_id, limit=limit, page_token=token)
        return await call_peer(self._stub.ListOrders, request, 1000)

    async def advance(self, **transition: Any) -> Any:
        return await call_peer(self._stub.Advance, order_pb2.AdvanceRequest(**transition), 1000)


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    async with running_shop(names=["order"]) as shop:
        yield Client(shop)


async def test_confirm_is_idempotent_after_the_order_advances(client: Client) -> None:
    first = await client.confirm(order())
    assert first.state == order_pb2.ORDER_STATE_CONFIRMED
    sent = order_pb2.FULFILMENT_STATE_SHIPPED
    await client.advance(order_id="o1", fulfilment_state=sent, tracking_id="t")
    again = await client.confirm(order())
    assert (again.fulfilment_state, again.tracking_id) == (sent, "t")
    with pytest.raises(PeerFailed) as failed:
        await client.confirm(order(user_id="bob"))
    assert failed.value.reason == "IDEMPOTENCY_MISMATCH"
    assert list((await client.list_orders("bob")).orders) == [], (
        "the index entry must not expose Ann's order"
    )
    with pytest.raises(PeerFailed, match="there is no order"):
        await client.advance(order_id="o2", fulfilment_state=sent)


async def test_orders_are_paginated(client: Client) -> None:
    for number in range(5):
        await client.confirm(order(f"o{number}", placed_ms=number))
    seen, token = [], ""
    while True:
        page = await client.list_orders("ann", 2, token)
        seen += [each.order_id for each in page.orders]
        token = page.next_page_token
        if not token:
            break
    assert seen == ["o4", "o3", "o2", "o1", "o0"]
    for limit, page_token in ((PAGE_MAX + 1, ""), (2, "nonsense")):
        with pytest.raises(PeerFailed):
            await client.list_orders("ann", limit, page_token)
