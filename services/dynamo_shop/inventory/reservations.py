"""Reservations over several products: all are held or none, and they end together.

    alarm ─▶ HOLDING ─▶ scarce stocks in the order of the products ─▶ the others at once ─▶ HELD
                          └─ one is short ─▶ REFUSED ─▶ each stock gives back

The order keeps two who want the last of two products from getting one each and both giving up.

A stock takes a hold only if it did not change since the reservation was last seen HOLDING (the
versions of a strong table say so). So a repetition that was long on its way cannot hold again what
has been sold meanwhile; what it can leave behind is a hold of a reservation that was released.
Whoever needs the goods, or the alarm at its deadline, asks the reservation and gives it back.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from dynamo_client import Conflict
from dynamo_shop.domain.errors import Busy, Precluded, Refused
from dynamo_shop.inventory.logic import Hold, Reservation, Short, State, Stock, as_value, from_value
from dynamo_shop.inventory.stocks import AT_ONCE, Seen, Stocks
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import once_begun
from dynamo_shop.runtime.service import Host
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import ALARMS, Alarms

STOCKS = TableSpec("shop_stock", "strong")
RESERVATIONS = TableSpec("shop_reservation", "strong")

KEPT_MS = 24 * 3600 * 1000
"""So long after its deadline a reservation is remembered: later calls learn how it ended."""
LOOK_MS = 10_000
"""What an alarm's look may take."""


class Reservations:
    """All reservations, and the stocks that follow them."""

    def __init__(self, host: Host) -> None:
        self._stocks = Stocks(host.tables.strong(STOCKS.name))
        self._records = host.tables.strong(RESERVATIONS.name)
        self.alarms = Alarms(host.tables.table(ALARMS.name), "reservation", host.wall_ms)
        self._wall_ms = host.wall_ms

    async def reserve(self, id: str, wanted: Reservation, until: Deadline) -> Reservation:
        """Hold all or nothing. Raises Precluded, Refused, DynamoError."""
        await self.alarms.set(id, wanted.expires_ms, until.left_ms())
        seen = await self._stocks.guesses([product_id for product_id, _ in wanted.lines], id, until)
        try:
            version = await self._records.put(
                id, as_value(wanted), if_absent=True, timeout_ms=until.left_ms()
            )
        except Conflict as conflict:
            known = from_value(conflict.item.value)
            if known.lines and known.lines != wanted.lines:
                told = f"reservation {id!r} is for other products"
                raise Refused("reservation_id", told) from None
            if known.state is not State.HOLDING:
                return known.checked(id)
            wanted, version = known, conflict.item.version
        with once_begun():
            try:
                await self._hold(id, wanted, seen, until)
                record = await self._held(id, wanted, version, until)
            except Short as short:
                record = await self._ended(id, partial(_refused, str(short)), until)
            return record.checked(id)

    async def release(self, id: str, until: Deadline) -> Reservation:
        """Give back what is held; one that nobody has heard of is over before it begins."""

        now_ms = self._wall_ms()

        def released(known: Reservation | None) -> Reservation:
            if known is None:
                return Reservation(State.RELEASED, (), now_ms)
            if known.state is State.COMMITTED:
                raise Precluded("COMMITTED", f"what reservation {id!r} held was sold")
            return known if known.is_over else known._replace(state=State.RELEASED)

        if not (await self._records.get(id, timeout_ms=until.left_ms())).found:
            await self.alarms.set(id, now_ms + KEPT_MS, until.left_ms())
        return await self._ended(id, released, until)

    async def commit(self, id: str, until: Deadline) -> Reservation:
        """Sell what is held. Raises Precluded if it is not held any more."""

        def committed(known: Reservation | None) -> Reservation:
            if known is None or known.state is State.HOLDING:
                raise Precluded("NOT_HELD", f"reservation {id!r} holds nothing yet")
            return known.checked(id)._replace(state=State.COMMITTED)

        return await self._ended(id, committed, until)

    async def extend(
        self, id: str, change: Callable[[Reservation], Reservation], until: Deadline
    ) -> Reservation:
        """Let it live on."""

        def extended(known: Reservation | None) -> Reservation:
            if known is None:
                raise Precluded("RESERVATION_OVER", f"there is no reservation {id!r}")
            return change(known)

        return await self._changed(id, extended, until)

    async def look(self, id: str, since_ms: int) -> int | None:
        """What an alarm does: end what is over its time, tell the stocks, in the end forget it."""
        until, now_ms = Deadline(LOOK_MS), self._wall_ms()
        item = await self._records.get(id, timeout_ms=until.left_ms())
        known = from_value(item.value) if item.found else None
        if known is None and since_ms + KEPT_MS <= now_ms:
            return None  # another process has just forgotten it
        if known is not None and known.is_over and known.expires_ms + KEPT_MS <= now_ms:
            await self._follow(id, known, until)
            await self._records.delete(id, if_version=item.version, timeout_ms=until.left_ms())
            return None
        if known is not None and known.is_over:
            await self._follow(id, known, until)
        else:
            known = await self._expired(id, until)
        return known.expires_ms + (KEPT_MS if known.is_over else 0)

    async def stocks(self, product_ids: Iterable[str], until: Deadline) -> list[Stock]:
        """What is there of each."""
        found = await asyncio.gather(*(self._stocks.read(id, until) for id in product_ids))
        return [seen.stock for seen in found]

    async def change_stock(
        self, product_id: str, change: Callable[[Stock], Stock], until: Deadline
    ) -> Stock:
        """Receive or adjust."""
        return await self._stocks.change(product_id, change, until)

    async def _expired(self, id: str, until: Deadline) -> Reservation:
        """The reservation, released if its time is over. Where there is none yet, the call that
        would write it is still on its way, and comes too late."""
        now_ms = self._wall_ms()

        def released(known: Reservation | None) -> Reservation:
            if known is None:
                return Reservation(State.RELEASED, (), now_ms)
            if known.is_over or known.expires_ms > now_ms:
                return known
            return known._replace(state=State.RELEASED)

        return await self._ended(id, released, until)

    async def _hold(
        self, id: str, wanted: Reservation, seen: Mapping[str, Seen], until: Deadline
    ) -> None:
        """Every stock holds its part, unless the reservation is not HOLDING any more. `seen`: the
        stocks at a time before it was known to be. Raises Short."""
        quantities = dict(wanted.lines)

        async def hold(product_id: str) -> None:
            part = Hold(quantities[product_id], wanted.expires_ms)
            await self._hold_one(id, product_id, part, seen[product_id], until)

        scarce = {each for each, count in wanted.lines if seen[each].stock.is_scarce(count)}
        await for_each(sorted(scarce), hold, 1)
        await for_each(sorted(quantities.keys() - scarce), hold, AT_ONCE)

    async def _hold_one(
        self, id: str, product_id: str, hold: Hold, seen: Seen, until: Deadline
    ) -> None:
        """A hold that was seen is still there, for it goes only after its reservation has ended."""
        is_fresh = False
        while id not in seen.stock.holds:
            try:
                after = seen.stock.with_hold(id, hold)
            except (Short, Busy) as error:
                if is_fresh and not await self._reclaimed(product_id, seen.stock, until):
                    raise (Short(product_id) if isinstance(error, Short) else error) from None
                seen = await self._stocks.read(product_id, until)
            else:
                other = await self._stocks.replace(product_id, seen, after, until)
                if other is None:
                    return
                seen = other
            record, is_fresh = await self._records.get(id, timeout_ms=until.left_ms()), True
            if from_value(record.value).state is not State.HOLDING:
                return

    async def _held(
        self, id: str, holding: Reservation, version: int, until: Deadline
    ) -> Reservation:
        """The reservation says that all is held, unless another call has gone further."""
        known = holding
        while known.state is State.HOLDING:
            known = known._replace(state=State.HELD)
            try:
                await self._records.put(
                    id, as_value(known), if_version=version, timeout_ms=until.left_ms()
                )
            except Conflict as conflict:
                known, version = from_value(conflict.item.value), conflict.item.version
        if known.is_over:
            await self._follow(id, known, until)
        return known

    async def _reclaimed(self, product_id: str, stock: Stock, until: Deadline) -> bool:
        """Whether anything that is held past its time was given back."""
        now_ms = self._wall_ms()
        over = [id for id, hold in stock.holds.items() if hold.expires_ms <= now_ms]
        if not over:
            return False
        for id in over:
            item = await self._records.get(id, timeout_ms=until.left_ms())
            known = from_value(item.value) if item.found else None
            if known is not None and not known.is_over:
                await self._expired(id, until)
            else:
                is_sold = known is not None and known.state is State.COMMITTED
                await self._stocks.free(product_id, id, is_sold, until)
        after = await self.stocks([product_id], until)
        return len(after[0].holds.keys() & set(over)) < len(over)

    async def _ended(
        self, id: str, change: Callable[[Reservation | None], Reservation], until: Deadline
    ) -> Reservation:
        """The reservation after a change that may end it, and its stocks after it."""
        known = await self._changed(id, change, until)
        if known.is_over:
            with once_begun():
                await self._follow(id, known, until)
        return known

    async def _changed(
        self, id: str, change: Callable[[Reservation | None], Reservation], until: Deadline
    ) -> Reservation:
        item = await self._records.update(
            id,
            lambda value: as_value(change(None if value is None else from_value(value))),
            timeout_ms=until.left_ms(),
        )
        return from_value(item.value)

    async def _follow(self, id: str, known: Reservation, until: Deadline) -> None:
        """Every stock learns how it ended; those that know change nothing."""
        is_sold = known.state is State.COMMITTED
        free = partial(self._stocks.free, id=id, is_sold=is_sold, until=until)
        await for_each([product_id for product_id, _ in known.lines], free, AT_ONCE)


def _refused(short: str, known: Reservation | None) -> Reservation:
    """What was being held is given up, unless another call has gone further meanwhile."""
    assert known is not None, "it was written before anything was held"
    if known.state is not State.HOLDING:
        return known
    return known._replace(state=State.REFUSED, short=short)
