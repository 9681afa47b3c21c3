"""Reconciliation of payment events with the provider's ledger and the orders."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from shop.payment_stack import PaymentStack, euros
from shop.server import running_shop

from dynamo_protos.shop import order_pb2, order_pb2_grpc
from dynamo_shop.cli.payment import _as_json, _as_lines
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.order.records import scan_orders
from dynamo_shop.services.payment.replay import PaymentReplay, ReplayReport
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.services.vault.servicer import vault_service
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.logic import Request
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service


class ReplayStack(PaymentStack):
    """A payment stack with one captured payment."""

    orders: Any
    tables: Any
    address: str

    async def verify(self) -> ReplayReport:
        async with Peers(self.address) as peers:
            return await PaymentReplay(self.tables.strong("shop_payment"), peers).verify(
                scan_orders(self.tables)
            )

    async def list_differences(self) -> list[str]:
        return [f"{id}: {what}" for id, what in (await self.verify()).differences]

    async def confirm_order(
        self, units: int = 10, id: str = "order", payment_id: str = "p", **states: Any
    ) -> None:
        line = order_pb2.OrderLine(product_id="mug", quantity=1, price=euros(units))
        order = order_pb2.Order(
            order_id=id,
            user_id="alice",
            lines=[line],
            shipping_cost=euros(0),
            total=euros(units),
            payment_id=payment_id,
        )
        await self.orders.ConfirmOrder(order_pb2.ConfirmOrderRequest(order=order))
        if states:
            await self.orders.Advance(order_pb2.AdvanceRequest(order_id="order", **states))


@asynccontextmanager
async def running_stack(folder: Path, *names: str) -> AsyncIterator[ReplayStack]:
    with Ledger(folder / "ledger") as ledger:
        provider = provider_service(ledger, ProviderFaults(), Random(1), False)
        more = [vault_service(bytes(KEY_BYTES)), provider]
        async with running_shop(names=["payment", *names], more=more) as shop:
            stack = ReplayStack(shop.server, shop.channel, ledger)
            stack.orders = order_pb2_grpc.OrderServiceStub(shop.channel)  # type: ignore[no-untyped-call]
            stack.tables = shop.tables
            stack.address = f"127.0.0.1:{shop.server.port}"
            await stack.create()
            await stack.call("Authorize")
            await stack.call("Capture")
            yield stack


async def test_consistent_records_have_no_differences(tmp_path: Path) -> None:
    async with running_stack(tmp_path, "order") as stack:
        await stack.confirm_order(payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
        await stack.create("poor", "q")
        await stack.call("Authorize", payment_id="q")
        await stack.call("Void", payment_id="nobody")
        report = await stack.verify()
        assert _as_json(report) == {
            "payments": {"CAPTURED": 1, "DECLINED": 1, "VOIDED": 1},
            "open": 0,
            "events": 9,
            "ledger_entries": 3,
            "orders": 2,
            "differences": [],
        }
        assert _as_lines(report)[0].split() == ["payments", "3"]


async def test_ledger_entry_without_an_event_is_reported(tmp_path: Path) -> None:
    async with running_stack(tmp_path) as stack:
        assert await stack.list_differences() == []
        assert (await stack.verify()).orders is None, "there is no order service"
        one = Money.of("EUR", 1)
        for kind, payment_id in (("refund", "p"), ("authorize", "q")):
            await stack.ledger.record(Request(f"{kind} of nobody", payment_id, kind, one), 1)
        assert await stack.list_differences() == [
            "p: refunded: 0 EUR by its events, 1 EUR by the provider's ledger",
            "q: set aside: 0 by its events, 1 by the provider's ledger",
        ]


async def test_open_request_is_not_a_difference(tmp_path: Path) -> None:
    async with running_stack(tmp_path) as stack:
        stack.provider.behaviour = ProviderFaults(lost=1)
        with pytest.raises(Exception, match="lost"):
            await stack.call("Refund")
        report = await stack.verify()
        assert (report.open, report.entries, report.differences) == (1, 3, [])


async def test_order_mismatches_are_reported(tmp_path: Path) -> None:
    async with running_stack(tmp_path, "order") as stack:
        assert await stack.list_differences() == ["p: captured: 10 EUR, and there is no order"]
        await stack.confirm_order(11)
        assert await stack.list_differences() == [
            "p: 10 EUR by its events, 11 EUR by its order",
            "p: CAPTURED by its events, AUTHORIZED by its order",
        ]


async def test_unreachable_provider_is_reported(tmp_path: Path) -> None:
    async with running_stack(tmp_path) as stack:
        stack.address = "127.0.0.1:1"
        with pytest.raises(PeerFailed, match=f"no payment provider answers at {stack.address}"):
            await stack.verify()


async def test_orders_without_their_own_payment_are_reported(tmp_path: Path) -> None:
    async with running_stack(tmp_path, "order") as stack:
        await stack.confirm_order(payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
        await stack.confirm_order(id="free", payment_id="none")
        await stack.confirm_order(id="twin")
        assert sorted(await stack.list_differences()) == [
            "none: order free has no payment",
            "p: order twin uses the payment of order order",
        ]


async def test_order_with_a_declined_payment_is_reported(tmp_path: Path) -> None:
    async with running_stack(tmp_path, "order") as stack:
        await stack.create("poor", "q")
        await stack.call("Authorize", payment_id="q")
        await stack.confirm_order(payment_id="q")
        differences = await stack.list_differences()
        assert "q: DECLINED by its events, AUTHORIZED by its order" in differences
