"""All payments made anew from their events, held against the provider's ledger and the orders."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from payment_town import Town, euros
from shop_world import running_shop

from dynamo_protos.shop import order_pb2, order_pb2_grpc
from dynamo_shop.cli.payment import _as_json, _as_lines
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.payment.replay import Account, Replay
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.simulated.provider.ledger import Ledger
from dynamo_shop.simulated.provider.logic import Request
from dynamo_shop.simulated.provider.servicer import Behaviour, provider_service
from dynamo_shop.vault.encryption import KEY_BYTES
from dynamo_shop.vault.servicer import vault_service


class Books(Town):
    """A town in which a payment was captured, and what its accounts say."""

    orders: Any
    table: Any
    place: str

    async def verified(self) -> Account:
        async with Peers(self.place) as peers:
            return await Replay(self.table, peers).verify()

    async def told(self) -> list[str]:
        """All differences."""
        return [f"{id}: {what}" for id, what in (await self.verified()).differences]

    async def ordered(self, units: int = 10, **states: Any) -> None:
        """Its order."""
        line = order_pb2.OrderLine(product_id="mug", quantity=1, price=euros(units))
        order = order_pb2.Order(
            order_id="order",
            user_id="alice",
            lines=[line],
            shipping_cost=euros(0),
            total=euros(units),
            payment_id="p",
        )
        await self.orders.ConfirmOrder(order_pb2.ConfirmOrderRequest(order=order))
        if states:
            await self.orders.Advance(order_pb2.AdvanceRequest(order_id="order", **states))


@asynccontextmanager
async def books(folder: Path, *names: str) -> AsyncIterator[Books]:
    with Ledger(folder / "ledger") as ledger:
        provider = provider_service(ledger, Behaviour(), Random(1), False)
        more = [vault_service(bytes(KEY_BYTES)), provider]
        async with running_shop(names=["payment", *names], more=more) as shop:
            town = Books(shop.server, shop.channel, ledger)
            town.orders = order_pb2_grpc.OrderServiceStub(shop.channel)  # type: ignore[no-untyped-call]
            town.table = shop.tables.strong("shop_payment")
            town.place = f"127.0.0.1:{shop.server.port}"
            await town.created()
            await town.asked("Authorize")
            await town.asked("Capture")
            yield town


async def test_accounts_that_agree(tmp_path: Path) -> None:
    async with books(tmp_path, "order") as town:
        await town.ordered(payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
        await town.created("poor", "q")
        await town.asked("Authorize", payment_id="q")
        await town.asked("Void", payment_id="nobody")
        account = await town.verified()
        assert _as_json(account) == {
            "payments": {"CAPTURED": 1, "DECLINED": 1, "VOIDED": 1},
            "open": 0,
            "events": 9,
            "ledger_entries": 3,
            "orders": 2,
            "differences": [],
        }
        assert _as_lines(account)[0].split() == ["payments", "3"]


async def test_money_that_no_event_tells_of(tmp_path: Path) -> None:
    async with books(tmp_path) as town:
        assert await town.told() == []
        assert (await town.verified()).orders is None, "there is no order service"
        one = Money.of("EUR", 1)
        for kind, payment_id in (("refund", "p"), ("authorize", "q")):
            await town.ledger.entered(Request(f"{kind} of nobody", payment_id, kind, one), 1)
        assert await town.told() == [
            "p: refunded: 0 EUR by its events, 1 EUR by the provider's ledger",
            "q: set aside: 0 by its events, 1 by the provider's ledger",
        ]


async def test_a_request_that_is_open_is_no_difference(tmp_path: Path) -> None:
    async with books(tmp_path) as town:
        town.provider.behaviour = Behaviour(lost=1)
        with pytest.raises(Exception, match="lost"):
            await town.asked("Refund")
        account = await town.verified()
        assert (account.open, account.entries, account.differences) == (1, 3, [])


async def test_orders_that_believe_something_else(tmp_path: Path) -> None:
    async with books(tmp_path, "order") as town:
        assert await town.told() == ["p: captured: 10 EUR, and there is no order"]
        await town.ordered(11)
        assert await town.told() == [
            "p: 10 EUR by its events, 11 EUR by its order",
            "p: CAPTURED by its events, AUTHORIZED by its order",
        ]


async def test_a_provider_that_is_not_there_is_named(tmp_path: Path) -> None:
    async with books(tmp_path) as town:
        town.place = "127.0.0.1:1"
        with pytest.raises(PeerFailed, match=f"no payment provider answers at {town.place}"):
            await town.verified()
