"""Copy orders and payment events to Parquet, following their tables' change streams.

The tables keep everything, so the export does not depend on the event log's retention. Money comes
from the payment events, which record the provider's answers. A cursor is taken before a scan and
saved after its rows, so no write is missed; parquet.py drops the repeats.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any

from dynamo_client import CursorTooOld, InvalidRequest, StrongEntry, StrongTable
from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.orders import list_charges, read_amount
from dynamo_shop.domain.places import find_country
from dynamo_shop.services.order.logic import from_value
from dynamo_shop.services.order.records import ORDERS
from dynamo_shop.services.payment.events import from_item
from dynamo_shop.services.payment.processor import PAYMENTS
from dynamo_shop.store.tables import PROBE_KEY, Tables
from dynamo_shop.tools.batch.parquet import DATASETS, ParquetWriter, Row

FILE_ROWS = 200_000
"""Rows buffered before they are written. Raising it gives fewer files but uses more memory."""
IDLE_S = 2.0
"""A stream that is silent for this long has caught up. If not, the next export continues it."""
TIMEOUT_MS = 30_000

Convert = Callable[[StrongEntry], Iterator[tuple[str, Row]]]


async def export(tables: Tables, writer: ParquetWriter, full: bool = False) -> Counter[str]:
    """Return the number of new rows in each dataset. `full` rereads the tables."""
    added = Counter(dict.fromkeys(DATASETS, 0))
    for name, convert in ((ORDERS.name, _convert_order), (PAYMENTS.name, _convert_payment)):
        table, cursor = tables.strong(name), None if full else writer.read_cursor(name)
        changes = None
        if cursor:
            with suppress(CursorTooOld, InvalidRequest):
                stream = table.watch(cursor)
                await _copy(_read_changes(table, stream), convert, writer, added)
                changes = stream
        if changes is None:
            changes = table.watch()
            await changes.begin()
            await _copy(table.scan(timeout_ms=TIMEOUT_MS), convert, writer, added)
        writer.save_cursor(name, changes.cursor or b"")
    return added


async def _read_changes(table: StrongTable, changes: Any) -> AsyncIterator[StrongEntry]:
    """Yield changes until the stream has caught up."""
    while True:
        try:
            await asyncio.wait_for(changes.more(), IDLE_S)
        except TimeoutError:
            await table.get(PROBE_KEY, timeout_ms=TIMEOUT_MS)  # tell silence from an outage
            return
        before = changes.cursor
        while changes.ready:
            yield changes.take()
        if changes.cursor != before and not changes.left:  # it moves after a poll's last change
            return


async def _copy(
    entries: AsyncIterator[StrongEntry],
    convert: Convert,
    writer: ParquetWriter,
    added: Counter[str],
) -> None:
    rows: defaultdict[str, list[Row]] = defaultdict(list)

    async def flush() -> None:
        while rows:
            name, pending = rows.popitem()
            added[name] += await asyncio.to_thread(writer.append, name, pending)

    async for entry in entries:
        for name, row in convert(entry) if entry.values else ():
            rows[name].append(row)
        if sum(map(len, rows.values())) >= FILE_ROWS:
            await flush()
    await flush()


def _convert_order(entry: StrongEntry) -> Iterator[tuple[str, Row]]:
    """Of the customer's data, keep only the country."""
    order = from_value(entry.value)
    id, country = order.order_id, find_country(order.address.country)
    amounts = order.total.currency_code, _to_decimal(order.total), _to_decimal(order.shipping_cost)
    breakdown = order.breakdown
    discount, tax = (
        read_amount(order, each).amount for each in (breakdown.discount, breakdown.tax)
    )
    charged = order.number, breakdown.tax_included, discount, tax
    yield "orders", (id, order.placed_ms, country, *amounts, *charged)
    for number, (line, charge) in enumerate(zip(order.lines, list_charges(order), strict=False), 1):
        ordered = line.product_id, line.quantity, _to_decimal(line.price)
        paid = (
            read_amount(order, each).amount for each in (charge.total, charge.discount, charge.tax)
        )
        yield "order_lines", (id, number, *ordered, *paid)
    for number, credit in enumerate(order.credits, 1):
        for share in credit.tax_shares:
            credited = _to_decimal(share.total), _to_decimal(share.tax)
            yield "order_credits", (id, number, share.tax_percent, credit.at_ms, *credited)
    for event in order.history:
        yield "order_events", (id, event.sequence, event.kind, event.at_ms)


def _convert_payment(entry: StrongEntry) -> Iterator[tuple[str, Row]]:
    """Only a payment's CREATED event names its order."""
    for sequence, event in enumerate(from_item(entry.value), int(entry.sort_key)):
        key, amount = (entry.key.decode(), sequence), event.amount
        money = (amount.currency_code, amount.amount) if amount.currency_code else (None, None)
        yield (
            "payment_events",
            (*key, event.kind, event.at_ms, event.intent.order_id or None, *money),
        )


def _to_decimal(money: common_pb2.Money) -> Decimal:
    return from_message("amount", money).amount
