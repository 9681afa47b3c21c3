"""All-or-nothing reservations across products.

    timer ─▶ HOLDING ─▶ hold scarce products in id order ─▶ hold the rest concurrently ─▶ HELD
                          └─ out of stock ─▶ REFUSED ─▶ release every hold

The ordering stops two buyers of the last units of two products from taking one each and both
failing.

Invariant: a hold is written by compare-and-set on a stock version from before the reservation was
last seen HOLDING, or on one that only this process has changed since (stocks.py). A delayed retry
therefore cannot hold sold units again. It can leave a hold for a released reservation, which the
timer or the next buyer reclaims.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from datetime import timedelta
from functools import partial

from dynamo_client import Conflict, StrongItem
from dynamo_shop.domain.errors import Busy, FailedPrecondition, InvalidArgument
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.inventory.allocations import Allocations
from dynamo_shop.services.inventory.logic import (
    Hold,
    OutOfStock,
    Reservation,
    ReservationState,
    Stock,
)
from dynamo_shop.services.inventory.records import as_value, from_value
from dynamo_shop.services.inventory.stocks import (
    STOCK_CONCURRENCY,
    LevelObserver,
    ReserveAttempt,
    StockTable,
    VersionedStock,
)
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both, for_each
from dynamo_shop.util.deadline import Deadline

STOCKS = TableSpec("shop_stock", "strong")
RESERVATIONS = TableSpec("shop_reservation", "strong")

RETENTION_MS = 24 * 3600 * 1000
"""How long a reservation is kept after expiry, so that late calls get its outcome."""
TIMER_TIMEOUT_MS = 10_000
HELD_CACHE_SIZE, HELD_CACHE_TTL_S = 1_024, 60
"""Reservations that a process can commit or settle without reading them first."""


class Reservations:
    def __init__(self, host: ServiceHost, observer: LevelObserver | None = None) -> None:
        self._stocks = StockTable(host.tables.strong(STOCKS.name), observer)
        self._records = host.tables.strong(RESERVATIONS.name)
        self._held = Cache[str, tuple[Reservation, int]](HELD_CACHE_SIZE, HELD_CACHE_TTL_S)
        self.allocations = Allocations(self._stocks, self._records)
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "reservation", host.wall_ms)
        self._wall_ms = host.wall_ms

    async def prepare(self, id: str, requested: Reservation, deadline: Deadline) -> None:
        """Do the part of `reserve` that stores nothing."""
        await self._records.prepare(id)
        await self._stocks.prepare([product_id for product_id, _ in requested.lines], id, deadline)

    async def reserve(
        self, id: str, requested: Reservation, deadline: Deadline, will_retry: bool = False
    ) -> Reservation:
        """Hold all lines or none. Raises FailedPrecondition, InvalidArgument or DynamoError."""
        with self._stocks.attempt(id) as attempt:
            return await self._reserve(attempt, requested, deadline, will_retry)

    async def _reserve(
        self, attempt: ReserveAttempt, requested: Reservation, deadline: Deadline, will_retry: bool
    ) -> Reservation:
        id, products = attempt.reservation_id, [product_id for product_id, _ in requested.lines]
        seen = await self._stocks.read_cached(products, id, deadline)
        try:
            version = await self._create(id, requested, deadline, will_retry)
        except Conflict as conflict:
            current = from_value(conflict.item.value)
            is_same = (current.lines, current.channel) == (requested.lines, requested.channel)
            if current.lines and not is_same:
                message = f"reservation {id!r} has different lines or channel; use a new id"
                raise InvalidArgument("reservation_id", message) from None
            if current.state is not ReservationState.HOLDING:
                return current.require_valid(id)
            requested, version = current, conflict.item.version
        with after_first_write():
            try:
                await self._hold(attempt, requested, seen, deadline)
                record = await self._mark_held(id, requested, version, deadline)
            except OutOfStock as short:
                record = await self._update_and_settle(
                    id, partial(_mark_refused, str(short)), deadline
                )
            return record.require_valid(id)

    async def _create(
        self, id: str, requested: Reservation, deadline: Deadline, will_retry: bool
    ) -> int:
        """Set the timer and store the reservation; return its version. Raises Conflict.

        If the caller durably retries or releases, the timer need only precede the holds.
        """

        async def store() -> int:
            value = as_value(requested)
            return await self._records.put(id, value, if_absent=True, timeout_ms=deadline.left_ms())

        async def set_timer() -> None:
            with after_first_write() if will_retry else nullcontext():
                await self.timers.set(id, requested.expires_ms, deadline.left_ms())

        if will_retry:
            return (await await_both(set_timer(), store()))[1]
        await set_timer()
        return await store()

    async def release(self, id: str, deadline: Deadline) -> Reservation:
        """Release the holds. An unknown id is stored as RELEASED to block a late Reserve."""

        now_ms = self._wall_ms()

        def mark_released(current: Reservation | None) -> Reservation:
            if current is None:
                return Reservation(ReservationState.RELEASED, (), now_ms)
            if current.state is ReservationState.COMMITTED:
                raise FailedPrecondition(
                    "COMMITTED", f"reservation {id!r} is committed and cannot be released"
                )
            return current if current.is_over else current._replace(state=ReservationState.RELEASED)

        item = await self._records.get(id, timeout_ms=deadline.left_ms())
        if not item.found or from_value(item.value).state is ReservationState.HOLDING:
            await self.timers.set(id, now_ms + RETENTION_MS, deadline.left_ms())
        return await self._update_and_settle(id, mark_released, deadline)

    async def commit(self, id: str, deadline: Deadline, keeps_holds: bool = False) -> Reservation:
        """Sell the held units. Raises FailedPrecondition if they are not held.

        With `keeps_holds`, the stock records follow in a later call, or when the timer fires.
        """
        current, version = self._held.peek(id) or _decode(
            await self._records.get(id, timeout_ms=deadline.left_ms())
        )
        self._held.invalidate(id)
        while current is None or current.state is not ReservationState.COMMITTED:
            if current is None or current.state is ReservationState.HOLDING:
                raise FailedPrecondition(
                    "NOT_HELD", f"reservation {id!r} is not held; call Reserve first"
                )
            current = current.require_valid(id)._replace(state=ReservationState.COMMITTED)
            try:
                version = await self._records.put(
                    id, as_value(current), if_version=version, timeout_ms=deadline.left_ms()
                )
            except Conflict as conflict:
                current, version = _decode(conflict.item)
        if keeps_holds:
            self._held.put(id, (current, version))
        else:
            with after_first_write():
                await self._settle_holds(id, current, deadline)
        return current

    async def extend(
        self, id: str, change: Callable[[Reservation], Reservation], deadline: Deadline
    ) -> Reservation:
        """Postpone the expiry of the reservation, and then that of its holds."""

        def apply(current: Reservation | None) -> Reservation:
            if current is None:
                raise FailedPrecondition("RESERVATION_OVER", f"there is no reservation {id!r}")
            return change(current)

        extended = await self._update(id, apply, deadline)
        with after_first_write():
            await self._extend_holds(id, extended, deadline)
        return extended

    async def on_timer(self, id: str, since_ms: int) -> int | None:
        """Expire the reservation, settle its holds and eventually delete it."""
        deadline, now_ms = Deadline(TIMER_TIMEOUT_MS), self._wall_ms()
        item = await self._records.get(id, timeout_ms=deadline.left_ms())
        current = from_value(item.value) if item.found else None
        if current is None and since_ms + RETENTION_MS <= now_ms:
            return None  # another process has just deleted it
        if current is not None and current.is_over and current.expires_ms + RETENTION_MS <= now_ms:
            await self._finish(id, current, deadline)
            await self._records.delete(id, if_version=item.version, timeout_ms=deadline.left_ms())
            return None
        if current is not None and current.is_over:
            await self._finish(id, current, deadline)
            if current.state is ReservationState.COMMITTED:  # no retry can hold its units again
                ttl = timedelta(milliseconds=current.expires_ms + RETENTION_MS - now_ms)
                with suppress(Conflict):  # it has just been allocated
                    await self._records.put(
                        id,
                        item.value,
                        if_version=item.version,
                        ttl=ttl,
                        timeout_ms=deadline.left_ms(),
                    )
                    return None
        else:
            current = await self._expire(id, deadline)
            if not current.is_over:  # an Extend may have failed halfway
                await self._extend_holds(id, current, deadline)
        return current.expires_ms + (RETENTION_MS if current.is_over else 0)

    async def stocks(self, product_ids: Sequence[str], deadline: Deadline) -> list[Stock]:
        found = await self._stocks.read_all(product_ids, deadline)
        return [found[id].stock for id in product_ids]

    async def find_readable_stocks(
        self, product_ids: Sequence[str], deadline: Deadline
    ) -> dict[str, Stock]:
        return await self._stocks.read_readable(product_ids, deadline)

    async def change_stock(
        self, product_id: str, change: Callable[[Stock], Stock], deadline: Deadline
    ) -> Stock:
        return await self._stocks.change(product_id, change, deadline)

    async def _extend_holds(self, id: str, current: Reservation, deadline: Deadline) -> None:
        async def extend(product_id: str) -> None:
            await self._stocks.change(
                product_id, lambda stock: stock.with_extension(id, current.expires_ms), deadline
            )

        await for_each([product_id for product_id, _ in current.lines], extend, STOCK_CONCURRENCY)

    async def _finish(self, id: str, current: Reservation, deadline: Deadline) -> None:
        """Remove the reservation from its stock records, even if nobody asked to allocate it."""
        if any(id in stock.sales for stock in await self._settle_holds(id, current, deadline)):
            await self.allocations.allocate(id, (), deadline)

    async def _expire(self, id: str, deadline: Deadline) -> Reservation:
        """Release the reservation if it has expired or its creation is still in flight."""
        now_ms = self._wall_ms()

        def mark_released(current: Reservation | None) -> Reservation:
            if current is None:
                return Reservation(ReservationState.RELEASED, (), now_ms)
            if current.is_over or current.expires_ms > now_ms:
                return current
            return current._replace(state=ReservationState.RELEASED)

        return await self._update_and_settle(id, mark_released, deadline)

    async def _hold(
        self,
        attempt: ReserveAttempt,
        requested: Reservation,
        seen: Mapping[str, VersionedStock],
        deadline: Deadline,
    ) -> None:
        """Hold every line while the reservation is HOLDING. Raises OutOfStock.

        `seen` must predate the last time the reservation was seen HOLDING.
        """
        quantities, channel = dict(requested.lines), requested.channel

        async def hold(product_id: str) -> None:
            part = Hold(quantities[product_id], requested.expires_ms, channel)
            await self._hold_one(attempt, product_id, part, seen[product_id], deadline)

        scarce = {
            each for each, count in requested.lines if seen[each].stock.is_scarce(count, channel)
        }
        await for_each(sorted(scarce), hold, 1)
        await for_each(sorted(quantities.keys() - scarce), hold, STOCK_CONCURRENCY)

    async def _hold_one(
        self,
        attempt: ReserveAttempt,
        product_id: str,
        hold: Hold,
        seen: VersionedStock,
        deadline: Deadline,
    ) -> None:
        """An observed hold still exists: holds are removed only after their reservation ends."""
        id, is_fresh = attempt.reservation_id, False
        while id not in seen.stock.holds:
            try:
                seen.stock.with_hold(id, hold)
            except (OutOfStock, Busy) as error:
                if is_fresh and not await self._reclaim_expired(product_id, seen.stock, deadline):
                    raise (
                        OutOfStock(product_id) if isinstance(error, OutOfStock) else error
                    ) from None
            else:
                if await self._stocks.add_hold(product_id, seen, attempt, hold, deadline):
                    return
            seen = await self._stocks.read(product_id, deadline)
            record, is_fresh = await self._records.get(id, timeout_ms=deadline.left_ms()), True
            if from_value(record.value).state is not ReservationState.HOLDING:
                return

    async def _mark_held(
        self, id: str, holding: Reservation, version: int, deadline: Deadline
    ) -> Reservation:
        """Move the reservation to HELD unless another call has advanced it."""
        current = holding
        while current.state is ReservationState.HOLDING:
            current = current._replace(state=ReservationState.HELD)
            try:
                version = await self._records.put(
                    id, as_value(current), if_version=version, timeout_ms=deadline.left_ms()
                )
                self._held.put(id, (current, version))
            except Conflict as conflict:
                current, version = from_value(conflict.item.value), conflict.item.version
        if current.is_over:
            await self._settle_holds(id, current, deadline)
        return current

    async def _reclaim_expired(self, product_id: str, stock: Stock, deadline: Deadline) -> bool:
        """Settle expired holds and return whether any was removed."""
        now_ms = self._wall_ms()
        expired = [id for id, hold in stock.holds.items() if hold.expires_ms <= now_ms]
        if not expired:
            return False
        for id in expired:
            item = await self._records.get(id, timeout_ms=deadline.left_ms())
            current = from_value(item.value) if item.found else None
            if current is not None and not current.is_over:
                await self._expire(id, deadline)
            else:
                is_sold = current is not None and current.state is ReservationState.COMMITTED
                await self._stocks.free(product_id, id, is_sold, deadline)
        after = await self.stocks([product_id], deadline)
        return len(after[0].holds.keys() & set(expired)) < len(expired)

    async def _update_and_settle(
        self, id: str, change: Callable[[Reservation | None], Reservation], deadline: Deadline
    ) -> Reservation:
        """Update the reservation and, if that ends it, settle its holds."""
        current = await self._update(id, change, deadline)
        if current.is_over:
            with after_first_write():
                await self._settle_holds(id, current, deadline)
        return current

    async def _update(
        self, id: str, change: Callable[[Reservation | None], Reservation], deadline: Deadline
    ) -> Reservation:
        item = await self._records.update(
            id,
            lambda value: as_value(change(None if value is None else from_value(value))),
            timeout_ms=deadline.left_ms(),
        )
        return from_value(item.value)

    async def _settle_holds(self, id: str, current: Reservation, deadline: Deadline) -> list[Stock]:
        """Commit or release the hold on every product, idempotently; return the stocks."""
        is_sold, stocks = current.state is ReservationState.COMMITTED, []

        async def free(product_id: str) -> None:
            stocks.append(await self._stocks.free(product_id, id, is_sold, deadline))

        await for_each([product_id for product_id, _ in current.lines], free, STOCK_CONCURRENCY)
        return stocks


def _decode(item: StrongItem) -> tuple[Reservation | None, int]:
    return from_value(item.value) if item.found else None, item.version


def _mark_refused(short: str, current: Reservation | None) -> Reservation:
    """Move the reservation to REFUSED unless another call has advanced it."""
    assert current is not None, "the reservation is stored before its holds"
    if current.state is not ReservationState.HOLDING:
        return current
    return current._replace(state=ReservationState.REFUSED, short=short)
