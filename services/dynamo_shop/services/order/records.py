"""Stored orders, and the publication of their events.

    shop_order    order id -> order with its history, number of events known to be published

The record is the outbox: an event is written in the same compare-and-set as its change, and
published afterwards. A timer set before the write, or a caller that retries, covers a crash in
between. Each publication starts at the first event not known to be published, so an event may be
repeated but never overtakes an earlier one.

A choreographed order's first event is published after the response. Its saga covers a crash: it
changes the order itself if no consumer does.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from copy import copy
from typing import Any, NamedTuple

from cachetools import LRUCache

from dynamo_client import Conflict, DynamoError
from dynamo_protos.shop.events_pb2 import Event
from dynamo_protos.shop.order_pb2 import Order, OrderChange, OrderEvent
from dynamo_shop.domain.errors import InvalidPageToken, NotFound, PeerFailed, ShopError
from dynamo_shop.domain.order_credits import extend_credits
from dynamo_shop.runtime import events
from dynamo_shop.runtime.clients.restores import RestoreWatch
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.long_poll import Waiters
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.balancing import balance_order
from dynamo_shop.services.order.history import extend_history
from dynamo_shop.services.order.logic import as_value, count_published, from_value
from dynamo_shop.store.batches import read_strong_batch
from dynamo_shop.store.paging import parse_sort_key
from dynamo_shop.store.tables import Tables, TableSpec
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline
from dynamo_shop.util.priority import yield_to_foreground

ORDERS = TableSpec("shop_order", "strong")

CACHED_ORDERS_MAX = 1024
"""Recently written orders. Lowering it adds a read to a change, and repeats more events."""
RECOVERY_MS = 10_000
"""How long after a call's deadline its timer fires. Must exceed the clock skew."""
PUBLISH_TIMEOUT_MS = 1_000
DEFERRED_MAX = 64
"""New orders that await their publication. Beyond this, callers wait for it."""
LARGE_ORDER_BYTES = 300_000
"""The events of a larger order omit product names, and the lines of credits and other returns."""


class StoredOrder(NamedTuple):
    order: Order
    published: int
    version: int = 0


class OrderRecords:
    def __init__(self, host: ServiceHost) -> None:
        self._table, self._peers = host.tables.strong(ORDERS.name), host.peers
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "order", host.wall_ms)
        self.restores = RestoreWatch(host)
        self._wall_ms, self.waiters = host.wall_ms, Waiters()
        self._cache: LRUCache[str, StoredOrder] = LRUCache(CACHED_ORDERS_MAX)
        self._deferred: asyncio.Queue[tuple[StoredOrder, list[Event]]] | None = None
        """None unless `publish_deferred` is running."""

    def get_cached(self, id: str) -> Order | None:
        """Return the order as this process last wrote it. It may be stale."""
        return stored.order if (stored := self._cache.get(id)) else None

    async def find(self, id: str, deadline: Deadline) -> Order | None:
        item = await self._table.get(id, timeout_ms=deadline.left_ms())
        return from_value(item.value) if item.found else None

    async def find_all(self, ids: Sequence[str], deadline: Deadline) -> list[Order | None]:
        """Like `find` for each id, in one request."""
        items = await read_strong_batch(self._table, ids, deadline)
        return [from_value(items[id].value) if items[id].found else None for id in ids]

    async def load(self, id: str, deadline: Deadline) -> Order:
        """Raises NotFound."""
        return (await self._load(id, deadline)).order

    async def prepare(self, id: str) -> None:
        await self._table.prepare(id)

    async def create(self, order: Order, deadline: Deadline, will_retry: bool) -> Order:
        """Store the order, or return the one that has its id."""
        extend_history(Order(), order, self._wall_ms())
        _note_restore(Order(), order, self.restores.id)
        if not will_retry:
            await self._protect_events(order.order_id, deadline)
        try:
            stored = await self._put(StoredOrder(order, 0), deadline)
        except Conflict as conflict:
            stored = self._decode(conflict.item.value, conflict.item.version)
        queue = self._deferred
        if will_retry and stored.order.choreographed and queue is not None and not queue.full():
            queue.put_nowait((stored, _list_unpublished(stored)))
        else:
            await self._publish_or_set_timer(stored, deadline, will_retry)
        return stored.order

    async def publish_deferred(self) -> None:
        """Publish new orders between purchases, several per append, until cancelled."""

        async def publish(entry: tuple[StoredOrder, list[Event]]) -> None:
            stored, unpublished = entry
            try:
                await self._publish(stored, PUBLISH_TIMEOUT_MS, unpublished)
            except PeerFailed:
                with suppress(DynamoError, ShopError):
                    await self.schedule_recovery(stored.order.order_id, Deadline(RECOVERY_MS))

        queue = self._deferred = asyncio.Queue(DEFERRED_MAX)
        try:
            while True:
                batch = [await queue.get()]
                await yield_to_foreground()
                batch += [queue.get_nowait() for _ in range(queue.qsize())]
                await for_each(batch, publish, len(batch))
        finally:
            self._deferred = None

    async def change(
        self,
        id: str,
        apply: Callable[[Order], Order],
        deadline: Deadline,
        will_retry: bool = False,
    ) -> Order:
        """Replace the order with `apply(a copy)`, balanced. Raises NotFound, or as `apply` does.

        The cached order may be stale, so only a write, which validates it, relies on it.
        """
        cached, is_protected = self._cache.get(id), will_retry
        stored = cached or await self._load(id, deadline)
        while True:
            try:
                after = balance_order(apply(copy(stored.order)))
            except ShopError:
                if stored is not cached:
                    raise
                after = stored.order
            if after == stored.order:
                if stored is not cached:
                    break
                stored = await self._load(id, deadline)
                continue
            extend_history(stored.order, after, self._wall_ms())
            extend_credits(after, self._wall_ms())
            _note_restore(stored.order, after, self.restores.id)
            if not is_protected:
                await self._protect_events(id, deadline)
                is_protected = True
            try:
                stored = await self._put(stored._replace(order=after), deadline)
                break
            except Conflict as conflict:
                stored = self._decode(conflict.item.value, conflict.item.version)
        await self._publish_or_set_timer(stored, deadline, will_retry)
        return stored.order

    async def schedule_recovery(self, id: str, deadline: Deadline) -> None:
        """Set the order's timer. Call this before the write that it protects."""
        due_ms = self._wall_ms() + int(deadline.left_ms()) + RECOVERY_MS
        await self.timers.set(id, due_ms, deadline.left_ms())

    async def publish_rest(self, id: str, deadline: Deadline) -> Order | None:
        """Publish what a crashed call may have left, and return the order if it exists."""
        with suppress(NotFound):
            stored = await self._load(id, deadline)
            await self._publish(stored, deadline.left_ms())
            return stored.order
        return None

    async def _protect_events(self, id: str, deadline: Deadline) -> None:
        if not self._peers.missing(events.PEER):
            await self.schedule_recovery(id, deadline)

    async def _publish_or_set_timer(
        self, stored: StoredOrder, deadline: Deadline, will_retry: bool
    ) -> None:
        """An outage of the events service must not fail the call."""
        with after_first_write():
            try:
                await self._publish(stored, min(PUBLISH_TIMEOUT_MS, deadline.left_ms() / 2))
            except PeerFailed:
                if will_retry:  # otherwise the writer has set the timer
                    await self.schedule_recovery(stored.order.order_id, deadline)

    async def _publish(
        self, stored: StoredOrder, timeout_ms: float, unpublished: list[Event] | None = None
    ) -> None:
        """`unpublished` are its events if they were built earlier, within their call's trace."""
        order, id = stored.order, stored.order.order_id
        if self._peers.missing(events.PEER):
            return
        unpublished = unpublished or _list_unpublished(stored)
        await events.publish(self._peers, events.ORDERS, unpublished, timeout_ms)
        latest = max(self._cache.get(id, stored), stored, key=lambda each: each.version)
        self._cache[id] = latest._replace(published=max(latest.published, len(order.history)))

    async def _load(self, id: str, deadline: Deadline) -> StoredOrder:
        written, restore_id = self.get_cached(id), self.restores.id
        item = await self._table.get(id, timeout_ms=deadline.left_ms())
        if not item.found:
            raise NotFound(f"there is no order {id!r}")
        stored = self._decode(item.value, item.version)
        if written and len(stored.order.history) < len(written.history):
            await self.restores.check(deadline, f"order {id} has lost events", restore_id)
            self._cache.clear()
            return self._decode(item.value, item.version)
        return stored

    async def _put(self, stored: StoredOrder, deadline: Deadline) -> StoredOrder:
        id = stored.order.order_id
        version = await self._table.put(
            id,
            as_value(stored.order, stored.published),
            if_version=stored.version,
            timeout_ms=deadline.left_ms(),
        )
        stored = self._cache[id] = stored._replace(version=version)
        self.waiters.notify(id)
        return stored

    def _decode(self, value: Any, version: int) -> StoredOrder:
        order = from_value(value)
        published = count_published(value, order)
        cached = self._cache.get(order.order_id)
        return StoredOrder(order, max(published, cached.published if cached else 0), version)


def index_sort_key(order: Order) -> str:
    """Return the order's sort key in the indexes."""
    return f"{order.placed_ms:015}/{order.order_id}"


def parse_index_token(page_token: str) -> str | None:
    """Return the sort key at which the previous page ended. Raises InvalidArgument."""
    if not page_token:
        return None
    if not page_token[:15].isdigit() or page_token[15:16] != "/":
        raise InvalidPageToken()
    return parse_sort_key(page_token)


async def scan_orders(tables: Tables) -> AsyncIterator[Order]:
    """Yield every stored order."""
    async for entry in tables.strong(ORDERS.name).scan():
        yield from_value(entry.value)


def _note_restore(before: Order, after: Order, restore_id: str) -> None:
    """Mark new events. Their ids count positions, which a restore makes free again."""
    for event in after.history[len(before.history) :]:
        event.restore_id = restore_id


def _list_unpublished(stored: StoredOrder) -> list[Event]:
    return [_build_event(stored.order, each) for each in stored.order.history[stored.published :]]


def _build_event(order: Order, event: OrderEvent) -> Event:
    change = OrderChange(event=event, order=order)
    change.order.ClearField("history")
    if change.ByteSize() > LARGE_ORDER_BYTES:
        for line in change.order.lines:
            line.ClearField("name")
        for each in change.order.returns:
            if each.return_id != event.return_id:
                each.ClearField("lines")
        for credit in change.order.credits:
            credit.ClearField("lines")
    attributes = {"currency": order.total.currency_code, "country": order.address.country}
    id = f"{order.order_id}/{event.sequence}{event.restore_id}"
    return events.build_event(event.kind, order.order_id, change, id, attributes)
