"""Scheduled price changes, such as the start and the end of a sale.

A timer writes the new price into the product, so search, pricing and the change feed see an
ordinary edit. A change applies only while the product has one of its schedule's prices; any other
price is a later decision by staff. Reads apply a change whose timer is late.

See design/shop.md#scheduled-and-regular-prices.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any, NamedTuple

from dynamo_client import Unavailable, Write
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.money import Money, from_message
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.catalog.logic import NO_PRICE, Product
from dynamo_shop.services.catalog.merging import FIELDS, StampedProduct
from dynamo_shop.store.batches import drop_errors, read_batch, read_each, require_all, write_batch
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import LATE_MS, TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline
from dynamo_shop.util.shopping import IS_SHOPPING

SCHEDULES = TableSpec("shop_price_schedule", "lww")
CHANGES_MAX = 8
"""Per product."""
AT_MS_MAX = 10**15 - 1
WRITE_CONCURRENCY = 16


class PriceSchedule(NamedTuple):
    first_price: Money
    changes: tuple[tuple[int, Money], ...]
    """The time in Unix ms and the new price, earliest first."""

    def cover(self, price: Money) -> PriceSchedule:
        """Return a schedule that also applies to `price`, by listing it as a past change."""
        if price in (NO_PRICE, self.first_price, *dict(self.changes).values()):
            return self
        return self._replace(changes=((0, price), *self.changes))

    def find_price(self, current: Money, at_ms: int, now_ms: int) -> Money | None:
        """Return the price that the change at `at_ms` sets, or None if it no longer applies."""
        prices = dict(self.changes)
        is_superseded = any(at_ms < later_ms <= now_ms for later_ms in prices)
        if is_superseded or current not in (self.first_price, *prices.values()):
            return None
        return prices.get(at_ms)

    def find_due_price(self, stored: StampedProduct, now_ms: int) -> Money | None:
        """Return the price of a change that has become due since the price was last written."""
        at_ms = max((at_ms for at_ms, _ in self.changes if at_ms <= now_ms), default=0)
        if at_ms <= stored.stamps[FIELDS.index("price")]:
            return None
        return self.find_price(stored.product.price, at_ms, now_ms)

    def list_pending(self, current: Money, now_ms: int) -> list[tuple[int, Money]]:
        """Return the future changes, and one that is due but whose timer has not fired yet."""
        return [
            (at_ms, price)
            for at_ms, price in self.changes
            if self.find_price(current, at_ms, now_ms) is not None
            and (at_ms > now_ms or (price != current and at_ms > now_ms - LATE_MS))
        ]


_EMPTY = PriceSchedule(NO_PRICE, ())


def parse_schedules(
    scheduled: Sequence[catalog_pb2.ScheduledPrice], products: Mapping[str, Product]
) -> dict[str, PriceSchedule]:
    """Raises InvalidArgument or LimitExceeded."""
    changes: dict[str, dict[int, Money]] = {}
    for each in scheduled:
        price = from_message("scheduled_prices.price", each.price)
        if each.product_id not in products:
            message = f"the request does not set the price of {each.product_id[:64]!r}"
            raise InvalidArgument("scheduled_prices.product_id", message)
        if price.nanos < 0:
            raise InvalidArgument("scheduled_prices.price", "a price must not be negative")
        if not 0 < each.at_ms <= AT_MS_MAX:
            raise InvalidArgument(
                "scheduled_prices.at_ms", f"{each.at_ms} is not a time in Unix ms"
            )
        changes.setdefault(each.product_id, {})[each.at_ms] = price
        if len(changes[each.product_id]) > CHANGES_MAX:
            raise LimitExceeded(f"schedule at most {CHANGES_MAX} prices for {each.product_id!r}")
    return {
        id: PriceSchedule(products[id].price, tuple(sorted(prices.items())))
        for id, prices in changes.items()
    }


class PriceSchedules:
    """Every method may raise DynamoError."""

    def __init__(self, host: ServiceHost, cache_size: int, cache_ttl_s: float) -> None:
        self._table, self._wall_ms = host.tables.table(SCHEDULES.name), host.wall_ms
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "price", host.wall_ms)
        self._cache = Cache[str, PriceSchedule](cache_size, cache_ttl_s)

    async def load(self, ids: Sequence[str], deadline: Deadline) -> dict[str, PriceSchedule]:
        """Read through a cache. A product without a schedule gets an empty one.

        Browsing does without the schedules that it cannot read. A purchase does not.
        """
        found = {id: each for id in ids if (each := self._cache.peek(id)) is not None}
        if misses := [id for id in ids if id not in found]:
            with suppress(Unavailable) if IS_SHOPPING.get() else nullcontext():
                results = await read_each(self._table, misses, 1, deadline)
                items = drop_errors(results) if IS_SHOPPING.get() else require_all(results)
                for id, item in items.items():
                    found[id] = _from_value(item.values[0]) if item.values else _EMPTY
                    self._cache.put(id, found[id])
        return found

    async def find_due_prices(
        self, products: Mapping[str, StampedProduct], deadline: Deadline
    ) -> dict[str, Money]:
        """Return the prices that late timers have yet to write."""
        schedules, now_ms = await self.load(list(products), deadline), self._wall_ms()
        return {
            id: price
            for id, schedule in schedules.items()
            if schedule.changes and (price := schedule.find_due_price(products[id], now_ms))
        }

    def forget(self, *ids: str) -> None:
        self._cache.invalidate_all(ids)

    @asynccontextmanager
    async def replacing(
        self,
        ids: Sequence[str],
        schedules: Mapping[str, PriceSchedule],
        edited: Mapping[str, Money],
        deadline: Deadline,
    ) -> AsyncIterator[None]:
        """Write the products within this context, so that a sale price never lacks its end.

        `edited` has their former prices. Until the context ends, a running sale keeps its end, and
        a schedule that replaces another applies to the former price too. Timers precede their
        schedule, so another product's equal schedule needs no write.
        """
        items = await read_batch(self._table, ids, None, deadline)
        written_ms = self._wall_ms() + round(deadline.left_ms())
        writes, interim, dues_ms = [], [], dict[str, int]()
        for id, schedule in schedules.items():
            if id in edited or items[id].values != [_as_value(schedule)]:
                first = (
                    schedule.cover(edited[id]) if id in edited and items[id].values else schedule
                )
                if first != schedule:
                    interim.append(id)
                writes.append(Write(id, _as_value(first), items[id].context))
                dues_ms |= {f"{ms}/{id}": max(ms, written_ms) for ms, _ in schedule.changes}

        async def delete(id: str) -> None:
            await self._table.delete(id, timeout_ms=deadline.left_ms())

        ended = [id for id in ids if items[id].values and id not in schedules]
        last_prices = {id: _from_value(items[id].values[0]).changes[-1][1] for id in ended}
        running = [id for id in ended if id in edited and edited[id] != last_prices[id]]
        try:
            await for_each(sorted({*ended} - {*running}), delete, WRITE_CONCURRENCY)
            await self.timers.set_all(dues_ms, deadline)
            await write_batch(self._table, writes, deadline)
            self.forget(*ids)
            yield
            stored = await read_batch(self._table, interim, None, deadline) if interim else {}
            writes = [Write(id, _as_value(schedules[id]), stored[id].context) for id in interim]
            await write_batch(self._table, writes, deadline)
            await for_each(running, delete, WRITE_CONCURRENCY)
        finally:
            self.forget(*ids)

    async def read(self, id: str, deadline: Deadline) -> PriceSchedule | None:
        item = await self._table.get(id, timeout_ms=deadline.left_ms())
        return _from_value(item.values[0]) if item.values else None

    async def read_all(self, ids: Sequence[str], deadline: Deadline) -> dict[str, PriceSchedule]:
        """Return the schedules that exist, past the cache."""
        items = await read_batch(self._table, ids, None, deadline) if ids else {}
        return {id: _from_value(item.values[0]) for id, item in items.items() if item.values}


def _as_value(schedule: PriceSchedule) -> list[Any]:
    rows = [(0, schedule.first_price), *schedule.changes]
    return [[at_ms, price.currency_code, str(price.amount)] for at_ms, price in rows]


def _from_value(value: Any) -> PriceSchedule:
    first, *changes = ((int(at_ms), Money.of(code, amount)) for at_ms, code, amount in value)
    return PriceSchedule(first[1], tuple(changes))
