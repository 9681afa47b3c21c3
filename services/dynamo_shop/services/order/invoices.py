"""Invoices and credit notes, each numbered without gaps.

    shop_invoice    order id -> invoice;  `last issued` -> count, and the latest invoice
                    `last credited` -> count, and the latest credit's order, index and time

An invoice is issued by the compare-and-set that takes its number, and then copied to its order's
key. Invariant: the count advances only after the latest invoice is copied, so a crash or a race
can neither skip a number nor give an order two. A credit note is an order's credit with a number,
which is taken and copied in the same way.
"""

from contextlib import suppress

from dynamo_client import Conflict
from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_protos.shop.order_pb2 import Invoice, Order
from dynamo_shop.domain.addresses import format_address
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.profile import describe_business
from dynamo_shop.runtime.clients.profile import load_profile
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.records import OrderRecords
from dynamo_shop.services.order.returns import check_is_paid
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

INVOICES = TableSpec("shop_invoice", "strong")
_LAST, _LAST_CREDIT = "last issued", "last credited"
"""Cannot collide with an order: ids contain no spaces."""


class Invoices:
    def __init__(self, host: ServiceHost, records: OrderRecords) -> None:
        self._records = records
        self._host, self._table = host, host.tables.strong(INVOICES.name)

    async def find(self, order_id: str, deadline: Deadline) -> Invoice | None:
        item = await self._table.get(order_id, timeout_ms=deadline.left_ms())
        return decode_message(Invoice, item.value) if item.found else None

    async def issue(self, order: Order, deadline: Deadline) -> Invoice:
        """Return the order's invoice, issuing it if needed. Raises FailedPrecondition."""
        while True:
            last = await self._table.get(_LAST, timeout_ms=deadline.left_ms())
            count, latest = last.get([0, None])
            if latest is not None:
                await self._copy(decode_message(Invoice, latest), deadline)
            if invoice := await self.find(order.order_id, deadline):
                return invoice
            profile = await load_profile(self._host.peers, deadline.left_ms())
            invoice = _build_invoice(count + 1, self._host.wall_ms(), profile, order)
            with suppress(Conflict):
                await self._table.put(
                    _LAST,
                    [count + 1, encode_message(invoice)],
                    if_version=last.version,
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
            last = await self._table.get(_LAST_CREDIT, timeout_ms=deadline.left_ms())
            count, *latest = last.get([0])
            if latest:
                await self._copy_credit(deadline, count, *latest)
            order = await self._records.load(order.order_id, deadline)
            at = next((at for at, each in enumerate(order.credits) if not each.number), None)
            if at is None:
                return order
            with suppress(Conflict):
                await self._table.put(
                    _LAST_CREDIT,
                    [count + 1, order.order_id, at, self._host.wall_ms()],
                    if_version=last.version,
                    timeout_ms=deadline.left_ms(),
                )

    async def _copy_credit(
        self, deadline: Deadline, count: int, order_id: str, at: int, issued_ms: int
    ) -> None:
        def note_number(order: Order) -> Order:
            for credit in order.credits[at : at + 1]:  # a cached order may not have it yet
                credit.number, credit.issued_ms = f"CN-{count:06}", issued_ms
            return order

        await self._records.change(order_id, note_number, deadline, True)

    async def _copy(self, invoice: Invoice, deadline: Deadline) -> None:
        id, value = invoice.order.order_id, encode_message(invoice)
        with suppress(Conflict):
            await self._table.put(id, value, if_absent=True, timeout_ms=deadline.left_ms())


def _build_invoice(count: int, now_ms: int, profile: ShopProfile, order: Order) -> Invoice:
    check_is_paid(order)
    if not (profile.name and profile.address.strip()):
        message = "invoices need the shop's name and address; staff enter them under Shop details"
        raise FailedPrecondition("NO_BUSINESS_DETAILS", message)
    return Invoice(
        number=f"INV-{count:06}",
        issued_ms=now_ms,
        shop_name=profile.name,
        seller_lines=describe_business(profile),
        buyer_lines=format_address(order.address),
        order=Order(
            order_id=order.order_id,
            number=order.number,
            placed_ms=order.placed_ms,
            lines=order.lines,
            shipping_option=order.shipping_option,
            shipping_cost=order.shipping_cost,
            breakdown=order.breakdown if order.HasField("breakdown") else None,
            total=order.total,
        ),
    )
