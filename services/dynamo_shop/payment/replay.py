"""All payments made anew from their events, and reconciled. It writes nothing and moves no money.

ledger ─▶ every payment, folded and compared ─▶ what differs is looked at again, with the latest
                                                of both: it may have been underway
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

from dynamo_client import StrongTable
from dynamo_protos.shop import order_pb2, order_pb2_grpc, provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.payment.events import from_value
from dynamo_shop.payment.logic import NOTHING, Payment, State, applied
from dynamo_shop.payment.reconciliation import Difference, Ledger, differences
from dynamo_shop.payment.streams import Streams, sort_key
from dynamo_shop.runtime.peers import Peers, asked

CALL_MS = 10_000
ORDERS_AT_ONCE = 32
"""Raising it: faster from afar; lowering it: less taken from customers."""
NO_SERVICE = ("UNAVAILABLE", "UNIMPLEMENTED")


@dataclass
class Account:
    """What was found."""

    events: int = 0
    states: Counter[State] = field(default_factory=Counter)
    open: int = 0
    """Payments that wait for an answer of the provider."""
    entries: int | None = None
    """Of the provider's ledger; None: it was not asked."""
    orders: int | None = None
    """That payments were held against; None: there is no order service."""
    differences: list[Difference] = field(default_factory=list)


class Replay:
    """One look at everything."""

    def __init__(self, table: StrongTable, peers: Peers) -> None:
        self._table, self._streams = table, Streams(table)
        self._provider = peers.address("provider")
        self._ledger_page = peers.stub("provider", provider_pb2_grpc.ProviderServiceStub).ListLedger
        self._order = peers.stub("order", order_pb2_grpc.OrderServiceStub).GetOrder
        self._account = Account()

    async def count(self) -> Account:
        """All payments by their states. Raises DynamoError."""
        async for _, payment in self._payments():
            self._counted(payment)
        return self._account

    async def verify(self) -> Account:
        """The same, with all differences. Raises DynamoError, PeerFailed."""
        account, ledger = self._account, Ledger()
        await self._read_on(ledger)
        account.orders = await self._orders_known()
        doubtful, known, group = set[str](), set[str](), list[tuple[str, Payment]]()
        async for id, payment in self._payments():
            self._counted(payment)
            known.add(id)
            group.append((id, payment))
            if len(group) == ORDERS_AT_ONCE:
                doubtful |= {each.payment_id for each in await self._compared(group, ledger)}
                group.clear()
        doubtful |= {each.payment_id for each in await self._compared(group, ledger)}
        await self._read_on(ledger)
        orders = account.orders
        for id in sorted(doubtful | (ledger.payment_ids - known)):
            latest = id, await self._streams.load(id, CALL_MS)
            account.differences += await self._compared([latest], ledger)
        account.entries, account.orders = ledger.entries, orders  # none counts twice
        return account

    async def _payments(self) -> AsyncIterator[tuple[str, Payment]]:
        """Every payment of the table."""
        id, payment = "", NOTHING
        async for entry in self._table.scan(timeout_ms=CALL_MS):
            if entry.key.decode() != id:
                if id:
                    yield id, payment
                id, payment = entry.key.decode(), NOTHING
            if entry.sort_key == sort_key(payment.sequence + 1).encode():  # else it was underway
                payment = applied(payment, from_value(entry.value))
        if id:
            yield id, payment

    def _counted(self, payment: Payment) -> None:
        self._account.events += payment.sequence
        self._account.states[payment.state] += 1
        self._account.open += payment.open is not None

    async def _compared(
        self, payments: list[tuple[str, Payment]], ledger: Ledger
    ) -> list[Difference]:
        orders = await asyncio.gather(*(self._order_of(payment) for _, payment in payments))
        return [
            difference
            for (id, payment), order in zip(payments, orders, strict=True)
            for difference in differences(id, payment, ledger, order)
        ]

    async def _order_of(self, payment: Payment) -> order_pb2.Order | None:
        """Its order, empty if there is none of its name; None: it belongs to none."""
        if self._account.orders is None or not payment.intent.order_id:
            return None
        return await self._found(payment.intent.order_id)

    async def _found(self, order_id: str) -> order_pb2.Order:
        try:
            order = await asked(self._order, order_pb2.GetOrderRequest(order_id=order_id), CALL_MS)
        except PeerFailed as error:
            if error.code != "NOT_FOUND":
                raise
            return order_pb2.Order()
        self._account.orders = (self._account.orders or 0) + 1
        return order

    async def _orders_known(self) -> int | None:
        """0 if there is an order service to ask."""
        try:
            await self._found("nobody")
        except PeerFailed as error:
            if error.code not in NO_SERVICE:
                raise
            return None
        return 0

    async def _read_on(self, ledger: Ledger) -> None:
        """All entries since the last that it has."""
        while True:
            page = await self._page(provider_pb2.ListLedgerRequest(after=ledger.last))
            for entry in page.entries:
                ledger.add(entry)
            if not page.entries:
                return

    async def _page(
        self, request: provider_pb2.ListLedgerRequest
    ) -> provider_pb2.ListLedgerResponse:
        try:
            return await asked(self._ledger_page, request, CALL_MS)
        except PeerFailed as error:
            if error.code not in NO_SERVICE:
                raise
            missing = f"no payment provider answers at {self._provider}"
            told = f"{missing}; give the shop's --address, or --peer provider=HOST:PORT"
            raise PeerFailed(error.code, error.reason, told, error.unknown) from error
