"""The staff's list of all orders.

    shop_order_index    `all`, `number/NUMBER` or `email/HASH`; time/order id -> nothing

The index holds only what never changes, so an order costs one batch write, after its checkout.
Other filters read the orders themselves, newest first, up to a limit per page.
"""

import asyncio
import hashlib
import re
import unicodedata
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, date, timedelta, tzinfo
from itertools import filterfalse

from dynamo_client import DynamoError, Write
from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order, SearchOrdersRequest, SearchOrdersResponse
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.order_numbers import derive_order_number, parse_order_number
from dynamo_shop.domain.orders import is_cancelled, is_shipped
from dynamo_shop.domain.time_zones import find_day_start_ms
from dynamo_shop.runtime.clients.time_zone import load_time_zone
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.records import (
    OrderRecords,
    index_sort_key,
    parse_index_token,
    scan_orders,
)
from dynamo_shop.store.batches import require_success
from dynamo_shop.store.paging import parse_limit
from dynamo_shop.store.read_models import Row
from dynamo_shop.store.tables import Tables, TableSpec
from dynamo_shop.store.timers import TIMERS
from dynamo_shop.util.deadline import Deadline

ORDER_INDEX = TableSpec("shop_order_index", "lww", must_survive_region=True)

PAGE_DEFAULT, PAGE_MAX = 20, 100
EXAMINED_MAX = 2_000
"""Orders read for one filtered page. Raising it finds older matches at once, but more slowly."""
QUERY_CHARS_MAX = 320
RESPONSE_BYTES = 2 << 20
"""A page ends once it is this large."""
BATCH_ORDERS, BACKFILL_RETRY_S, BACKFILL_TIMEOUT_MS = 100, 30.0, 10_000

_ALL, _FIRST_DAY, _LAST_DAY = "all", date(1970, 1, 1), date.max - timedelta(days=1)
_BACKFILLED = "orders are indexed"
"""A sort key beside the order timers: the index itself may hold only derived rows."""
_FILTERS: Mapping[int, Callable[[Order], object]] = {
    order_pb2.ORDER_FILTER_UNSPECIFIED: lambda order: True,
    order_pb2.ORDER_FILTER_TO_SHIP: lambda order: not (is_shipped(order) or is_cancelled(order)),
    order_pb2.ORDER_FILTER_SHIPPED: (
        lambda order: order.fulfilment_state == order_pb2.FULFILMENT_STATE_SHIPPED
    ),
    order_pb2.ORDER_FILTER_DELIVERED: (
        lambda order: order.fulfilment_state == order_pb2.FULFILMENT_STATE_DELIVERED
    ),
    order_pb2.ORDER_FILTER_CANCELLED: is_cancelled,
    order_pb2.ORDER_FILTER_WITH_RETURN: lambda order: order.returns,
    order_pb2.ORDER_FILTER_WITH_REFUND: lambda order: order.refunds or order.staff_refunds,
}


class OrderDirectory:
    def __init__(self, host: ServiceHost, records: OrderRecords) -> None:
        self._tables, self._peers, self._records = host.tables, host.peers, records
        self._index = host.tables.table(ORDER_INDEX.name)
        self._marks, self._is_complete = host.tables.table(TIMERS.name), False

    async def add(self, orders: Iterable[Order], deadline: Deadline) -> None:
        rows = (row for order in orders for row in _derive_rows(order))
        if writes := [Write(row.key, None, None, row.sort_key) for row in rows]:
            require_success(await self._index.batch_put(writes, timeout_ms=deadline.left_ms()))

    async def forget_email(self, order: Order, deadline: Deadline) -> None:
        if order.email:
            key, sort_key = _build_email_key(order.email), index_sort_key(order)
            await self._index.delete(key, sort_key=sort_key, timeout_ms=deadline.left_ms())

    async def backfill(self) -> None:
        """Index the orders of earlier releases, once."""
        while True:
            with suppress(DynamoError):
                if not await self._has_backfilled(Deadline(BACKFILL_TIMEOUT_MS)):
                    batch: list[Order] = []
                    async for order in scan_orders(self._tables):
                        batch.append(order)
                        if len(batch) == BATCH_ORDERS:
                            await self.add(batch, Deadline(BACKFILL_TIMEOUT_MS))
                            batch.clear()
                    await self.add(batch, Deadline(BACKFILL_TIMEOUT_MS))
                    await self._marks.put("order", True, sort_key=_BACKFILLED)
                return
            await asyncio.sleep(BACKFILL_RETRY_S)

    async def search(
        self, request: SearchOrdersRequest, deadline: Deadline
    ) -> SearchOrdersResponse:
        """Raises InvalidArgument."""
        limit, query = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX), request.query.strip()
        if len(query) > QUERY_CHARS_MAX:
            raise InvalidArgument("query", f"query must have at most {QUERY_CHARS_MAX} characters")
        if (has_status := _FILTERS.get(request.status)) is None:
            raise InvalidArgument("status", f"unknown status {request.status}")
        has_dates = request.from_date or request.to_date
        zone = await load_time_zone(self._peers, deadline.left_ms()) if has_dates else UTC
        start, stop = _parse_range(request, zone)
        page = SearchOrdersResponse(is_indexing=not await self._has_backfilled(deadline))
        key, is_match = await self._choose_key(query, request.by_number, deadline)
        examined, size, spare_ms = 0, 0, deadline.left_ms() / 2
        count = BATCH_ORDERS if query or request.status else limit + 1
        while start < stop:
            found = self._index.query(
                key,
                start=start,
                stop=stop,
                reverse=True,
                limit=count,
                timeout_ms=deadline.left_ms(),
            )
            sort_keys = [entry.sort_key.decode() async for entry in found]
            orders = await asyncio.gather(
                *(self._records.find(each.partition("/")[2], deadline) for each in sort_keys)
            )
            for sort_key, order in zip(sort_keys, orders, strict=True):
                if order and has_status(order) and is_match(order):
                    if len(page.orders) == limit or size > RESPONSE_BYTES:
                        page.next_page_token = stop
                        return page
                    page.orders.append(order)
                    size += order.ByteSize()
                stop = sort_key
            if len(sort_keys) < count:
                break
            examined += count
            if examined >= EXAMINED_MAX or deadline.is_over(spare_ms):
                page.next_page_token = stop
                break
        return page

    async def _choose_key(
        self, query: str, by_number: bool, deadline: Deadline
    ) -> tuple[str, Callable[[Order], bool]]:
        """Return the narrowest part of the index, and a test of its orders."""
        text, number = query.casefold(), parse_order_number(query)
        if by_number or (number and await self._has_rows(f"number/{number}", deadline)):
            return f"number/{number}", lambda order: True
        if query and await self._has_rows(key := f"number/{derive_order_number(query)}", deadline):
            return key, lambda order: order.order_id == query
        if re.fullmatch(r"[^@\s]+@[^@\s]+\.[^@\s]+", query):
            return _build_email_key(query), lambda order: order.email.casefold() == text
        words = _fold(query).split()
        return _ALL, lambda order: any(
            all(word in each for word in words) for each in map(_fold, _list_texts(order))
        )

    async def _has_rows(self, key: str, deadline: Deadline) -> bool:
        found = self._index.query(key, limit=1, timeout_ms=deadline.left_ms())
        return bool([entry async for entry in found])

    async def _has_backfilled(self, deadline: Deadline) -> bool:
        if not self._is_complete:
            mark = self._marks.get("order", sort_key=_BACKFILLED, timeout_ms=deadline.left_ms())
            self._is_complete = bool((await mark).values)
        return self._is_complete


async def derive_directory_rows(tables: Tables) -> AsyncIterator[Row]:
    async for order in scan_orders(tables):
        for row in _derive_rows(order):
            yield row


def _derive_rows(order: Order) -> list[Row]:
    keys = [_ALL, f"number/{derive_order_number(order.order_id)}"]
    keys += [_build_email_key(order.email)] if order.email else []
    return [Row(key.encode(), index_sort_key(order).encode(), None) for key in keys]


def _build_email_key(email: str) -> str:
    return f"email/{hashlib.sha256(email.casefold().encode()).hexdigest()[:32]}"


def _list_texts(order: Order) -> list[str]:
    own = [order.number, order.email, order.address.name, order.tracking.number, order.tracking_id]
    products = [text for line in order.lines for text in (line.name, line.product_id)]
    documents = order.invoice_number, *(each.number for each in order.credits)
    return [*own, *documents, order.address.postal_code, *products]


def _fold(text: str) -> str:
    """Drop case and accents."""
    return "".join(
        filterfalse(unicodedata.combining, unicodedata.normalize("NFKD", text.casefold()))
    )


def _parse_range(request: SearchOrdersRequest, zone: tzinfo) -> tuple[str, str]:
    """Return the first sort key of the page, and the one after its last."""
    first = _parse_day("from_date", request.from_date) if request.from_date else _FIRST_DAY
    last = _parse_day("to_date", request.to_date) if request.to_date else _LAST_DAY
    if last < first:
        raise InvalidArgument("to_date", "the last day must not be before the first")
    days = first, last + timedelta(days=1)
    start, stop = (f"{max(0, find_day_start_ms(day, zone)):015}" for day in days)
    return start, min(stop, parse_index_token(request.page_token) or stop)


def _parse_day(field: str, text: str) -> date:
    with suppress(ValueError):
        if (day := date.fromisoformat(text)) >= _FIRST_DAY:
            return min(day, _LAST_DAY)
    raise InvalidArgument(field, f"{text[:20]!r} is not a date since 1970; write it as YYYY-MM-DD")
