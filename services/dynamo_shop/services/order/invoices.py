"""Invoices and credit notes, each numbered without gaps.

    shop_invoice    order id -> invoice;  `last issued` -> count, and the latest invoice
                    `last credited` -> count, and the latest credit's order, index and time

An invoice is issued by the compare-and-set that takes its number, and then copied to its order's
key. Invariant: the count advances only after the latest invoice is copied, so a crash or a race
can neither skip a number nor give an order two. A credit note is an order's credit with a number,
which is taken and copied in the same way.

The numbers that were issued after a backup are unknown once it is restored. Each restore therefore
starts a series of its own, whose name is the sort key of both counters. `restore seal` names the
series that was started last.
"""

import asyncio
from contextlib import suppress
from datetime import tzinfo
from typing import Any

from dynamo_client import Conflict, DynamoError
from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_protos.shop.order_pb2 import Invoice, Order
from dynamo_shop.domain.addresses import format_address
from dynamo_shop.domain.errors import FailedPrecondition, NotFound, ShopError
from dynamo_shop.domain.orders import is_paid
from dynamo_shop.domain.profile import describe_business
from dynamo_shop.domain.time_zones import find_date
from dynamo_shop.runtime.clients.profile import load_profile
from dynamo_shop.runtime.clients.time_zone import load_time_zone
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.records import OrderRecords
from dynamo_shop.services.order.returns import check_is_paid
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.seals import read_seal, write_seal
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

INVOICES = TableSpec("shop_invoice", "strong")
_LAST, _LAST_CREDIT = "last issued", "last credited"
"""Cannot collide with an order: ids contain no spaces."""
RETRY_PERIOD_MS = 7 * 86_400_000
"""How long after its shipment an order still gets its invoice without a request."""
START_TIMEOUT_MS = 10_000


class Invoices:
    def __init__(self, host: ServiceHost, records: OrderRecords) -> None:
        self._records, self._turn = records, asyncio.Lock()
        self._host, self._table = host, host.tables.strong(INVOICES.name)

    async def find(self, order_id: str, deadline: Deadline) -> Invoice | None:
        item = await self._table.get(order_id, timeout_ms=deadline.left_ms())
        return decode_message(Invoice, item.value) if item.found else None

    async def follow_shipment(self, order: Order, deadline: Deadline) -> Order:
        """Like `issue_if_shipped`, but a failure is left to the order's timer."""
        try:
            return await self.issue_if_shipped(order, Deadline(deadline.left_ms() / 2))
        except ShopError, DynamoError:
            await self._records.schedule_recovery(order.order_id, deadline)
            return order

    async def issue_if_shipped(self, order: Order, deadline: Deadline) -> Order:
        """Issue the documents of an order that has just shipped, if the shop has an address."""
        since_ms = self._host.wall_ms() - RETRY_PERIOD_MS
        is_due = any(e.kind == "order.shipped" and e.at_ms > since_ms for e in order.history)
        if order.invoice_number or not (is_due and is_paid(order)):
            return order
        if not _has_details(await load_profile(self._host.peers, deadline.left_ms())):
            return order
        async with self._turn:  # concurrent shipments would only conflict on the counter
            invoice = await self.issue(order, deadline)
        return await self.issue_credit_notes(await self.link(invoice, deadline), deadline)

    async def issue(self, order: Order, deadline: Deadline) -> Invoice:
        """Return the order's invoice, issuing it if needed. Raises FailedPrecondition."""
        while True:
            series, count, version = await self._load_counter(_LAST, deadline)
            if invoice := await self.find(order.order_id, deadline):
                return invoice
            profile = await load_profile(self._host.peers, deadline.left_ms())
            zone = await load_time_zone(self._host.peers, deadline.left_ms())
            number = _format_number("INV", series, count + 1)
            invoice = _build_invoice(number, self._host.wall_ms(), zone, profile, order)
            with suppress(Conflict):
                await self._table.put(
                    _LAST,
                    [count + 1, encode_message(invoice)],
                    sort_key=series,
                    if_version=version,
                    timeout_ms=deadline.left_ms(),
                )
                await self._copy(invoice, deadline)
                return invoice

    async def link(self, invoice: Invoice, deadline: Deadline) -> Order:
        """Store the invoice's number in its order."""

        def note_number(order: Order) -> Order:
            order.invoice_number = invoice.number
            return order

        return await self._records.change(invoice.order.order_id, note_number, deadline, True)

    async def issue_credit_notes(self, order: Order, deadline: Deadline) -> Order:
        """Number the order's credits, if it has an invoice."""
        if all(each.number for each in order.credits):
            return order
        if not order.invoice_number:
            if (invoice := await self.find(order.order_id, deadline)) is None:
                return order
            await self.link(invoice, deadline)
        while True:
            series, count, version = await self._load_counter(_LAST_CREDIT, deadline)
            order = await self._records.load(order.order_id, deadline)
            at = next((at for at, each in enumerate(order.credits) if not each.number), None)
            if at is None:
                return order
            with suppress(Conflict):
                await self._table.put(
                    _LAST_CREDIT,
                    [count + 1, order.order_id, at, self._host.wall_ms()],
                    sort_key=series,
                    if_version=version,
                    timeout_ms=deadline.left_ms(),
                )

    async def follow_restores(self) -> None:
        """Seal the table at once, so that even a backup without invoices shows its restore."""

        async def start() -> None:
            if self._records.restores.is_shared:
                await self._load_series(Deadline(START_TIMEOUT_MS))

        await self._records.restores.follow(start, "check the series of invoices")

    async def _load_series(self, deadline: Deadline) -> str:
        """Return the current series, after ending the earlier ones."""
        while True:
            seal = await read_seal(self._table, deadline)
            evidence = f"the table {INVOICES.name} was rewritten" if seal.is_broken else ""
            series = await self._records.restores.check(deadline, evidence, seal.content or "")
            if series == seal.content and not seal.is_broken:
                return series
            with suppress(Conflict):
                if series or seal.is_broken:
                    await self._end_series(_LAST, deadline)
                    await self._end_series(_LAST_CREDIT, deadline)
                await write_seal(self._table, seal, series, deadline)
                return series

    async def _end_series(self, key: str, deadline: Deadline) -> None:
        """Finish the copies that the backup lacks. Raises Conflict.

        Release 0.4.0 knows only the first series. Its count moves to the time in ms, which is above
        every number that was lost.
        """
        first = await self._table.get(key, timeout_ms=deadline.left_ms())
        async for entry in self._table.query(key, timeout_ms=deadline.left_ms()):
            await self._copy_latest(key, entry.sort_key.decode(), entry.value, deadline, True)
        count = max(first.get([0])[0], self._host.wall_ms())
        value = [count, None] if key == _LAST else [count]
        await self._table.put(key, value, if_version=first.version, timeout_ms=deadline.left_ms())

    async def _load_counter(self, key: str, deadline: Deadline) -> tuple[str, int, int]:
        """Return the current series, its count and its version, once the latest is copied."""
        series = await self._load_series(deadline)
        last = await self._table.get(key, sort_key=series, timeout_ms=deadline.left_ms())
        await self._copy_latest(key, series, last.get([0]), deadline)
        return series, last.get([0])[0], last.version

    async def _copy_latest(
        self, key: str, series: str, counter: list[Any], deadline: Deadline, is_over: bool = False
    ) -> None:
        count, *latest = counter
        if not any(latest):
            return
        if key == _LAST:
            await self._copy(decode_message(Invoice, *latest), deadline)
            return
        order_id, at, issued_ms = latest
        # The counter has no room for the date: earlier releases expect exactly these values.
        zone = await load_time_zone(self._host.peers, deadline.left_ms(), allow_cached=True)

        def note_number(order: Order) -> Order:
            for credit in order.credits[at : at + 1]:  # a cached order may not have it yet
                # If the order was restored, a later credit may have taken the position.
                if not (credit.number or (is_over and credit.at_ms > issued_ms)):
                    credit.number, credit.issued_ms = _format_number("CN", series, count), issued_ms
                    credit.issue_date = find_date(issued_ms, zone)
            return order

        with suppress(NotFound):  # a restore of the orders has lost it
            await self._records.change(order_id, note_number, deadline, True)

    async def _copy(self, invoice: Invoice, deadline: Deadline) -> None:
        id, value = invoice.order.order_id, encode_message(invoice)
        with suppress(Conflict):
            await self._table.put(id, value, if_absent=True, timeout_ms=deadline.left_ms())


def _format_number(prefix: str, series: str, count: int) -> str:
    return "-".join(filter(None, (prefix, series, f"{count:06}")))


def _has_details(profile: ShopProfile) -> bool:
    return bool(profile.name and profile.address.strip())


def _build_invoice(
    number: str, now_ms: int, zone: tzinfo, profile: ShopProfile, order: Order
) -> Invoice:
    check_is_paid(order)
    if not _has_details(profile):
        message = "invoices need the shop's name and address; staff enter them under Shop details"
        raise FailedPrecondition("NO_BUSINESS_DETAILS", message)
    return Invoice(
        number=number,
        issued_ms=now_ms,
        issue_date=find_date(now_ms, zone),
        order_date=find_date(order.placed_ms, zone),
        shop_name=profile.name,
        seller_lines=describe_business(profile),
        buyer_lines=format_address(order.address),
        order=Order(
            order_id=order.order_id,
            number=order.number,
            placed_ms=order.placed_ms,
            lines=order.lines,
            shipping_option=order.shipping_option,
            shipping_option_name=order.shipping_option_name,
            shipping_cost=order.shipping_cost,
            breakdown=order.breakdown if order.HasField("breakdown") else None,
            total=order.total,
        ),
    )
