"""The uses of promotions. Invariant: `redeem` never takes a ledger beyond its cap.

A promotion has one ledger in all and one per user. Each changes by compare-and-set. A release
leaves a tombstone, so it gives the same result before or after its redemption.

Checkout waits only for the ledgers that have a cap. The others are written from the order's events,
so that a cap which staff add later counts the earlier uses.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, cast

from dynamo_client import StrongTable
from dynamo_protos.shop import order_pb2, pricing_pb2
from dynamo_shop.domain.errors import FailedPrecondition, MalformedRecord
from dynamo_shop.domain.orders import REDEMPTIONS_MAX, is_cancelled
from dynamo_shop.store.batches import drop_errors, read_each_strong
from dynamo_shop.store.coalescer import SiblingTable, WriteCoalescer
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

REDEMPTIONS = TableSpec("shop_redemption", "strong")
"""Keyed by promotion id, or by that and a hash of the user id."""
TOMBSTONES_MAX = 1_000
"""Per ledger. A redemption that arrives this many releases after its own wastes one use."""
WRITE_CONCURRENCY = 16

_FORMAT = 1
_COUNTED_UNTIL = "orders are counted until"
"""Cannot collide with a promotion: ids contain no spaces."""


class RedemptionLedger(NamedTuple):
    """Hashes of order ids."""

    redeemed: tuple[bytes, ...] = ()
    released: tuple[bytes, ...] = ()


def redeem(ledger: RedemptionLedger, order: bytes, cap: int, promotion_id: str) -> RedemptionLedger:
    if order in ledger.redeemed:
        return ledger
    if order in ledger.released:
        raise FailedPrecondition(
            "PROMOTION_RELEASED", f"the order has released the promotion {promotion_id!r}"
        )
    if len(ledger.redeemed) >= cap:
        raise exhausted_error(promotion_id)
    return ledger._replace(redeemed=(*ledger.redeemed, order))


def release(ledger: RedemptionLedger, order: bytes) -> RedemptionLedger:
    if order in ledger.released:
        return ledger
    redeemed = tuple(each for each in ledger.redeemed if each != order)
    return RedemptionLedger(redeemed, (*ledger.released, order)[-TOMBSTONES_MAX:])


def record(ledger: RedemptionLedger, orders: Iterable[order_pb2.Order]) -> RedemptionLedger:
    """Apply orders that are already placed. A full ledger exhausts every cap, so it stays as is."""
    for order in orders:
        id = _hash(order.order_id)
        if is_cancelled(order):
            ledger = release(ledger, id)
        else:
            with suppress(FailedPrecondition):
                ledger = redeem(ledger, id, REDEMPTIONS_MAX, "")
    return ledger


def exhausted_error(promotion_id: str) -> FailedPrecondition:
    return FailedPrecondition(
        "PROMOTION_EXHAUSTED", f"the promotion {promotion_id!r} is used up; request a new quote"
    )


class Redemptions:
    def __init__(self, table: StrongTable) -> None:
        self._table = table
        # The coalescer only passes the stored value on, so it serves a strong table too.
        self._writes = WriteCoalescer(cast(SiblingTable, table), _from_value, _as_value)

    async def count(self, promotion_ids: Sequence[str], deadline: Deadline) -> dict[str, int]:
        """Return the uses of each promotion whose ledger can be read."""
        items = drop_errors(await read_each_strong(self._table, promotion_ids, deadline))
        return {id: len(_from_value(item.get()).redeemed) for id, item in items.items()}

    async def record_orders(self, orders: Iterable[order_pb2.Order], deadline: Deadline) -> None:
        """Count these orders' promotions whatever their caps, or release them if cancelled."""
        users = defaultdict[str, list[order_pb2.Order]](list)
        for order in orders:
            for id in (each.promotion_id for each in order.breakdown.promotions):
                for key in (id, _user_key(id, order.user_id)):
                    users[key].append(order)

        async def write(key: str) -> None:
            stored = _from_value((await self._table.get(key, timeout_ms=deadline.left_ms())).get())
            if record(stored, users[key]) != stored:
                change = partial(record, orders=users[key])
                await self._writes.apply_change(key, change, deadline.left_ms())

        await for_each(users, write, WRITE_CONCURRENCY)

    async def read_counted_ms(self) -> int:
        """Return the time of the newest order that a recount has seen, or 0."""
        return int((await self._table.get(_COUNTED_UNTIL)).get(0))

    async def save_counted_ms(self, placed_ms: int) -> None:
        await self._table.put(_COUNTED_UNTIL, placed_ms)

    async def is_exhausted(
        self,
        promotion: pricing_pb2.Promotion,
        user_id: str,
        ignored: Iterable[str],
        deadline: Deadline,
    ) -> bool:
        """Advisory: only `redeem` enforces the caps. `ignored` are order ids."""
        for key, cap in _list_caps(promotion, user_id):
            item = await self._table.get(key, timeout_ms=deadline.left_ms())
            redeemed = _from_value(item.get()).redeemed
            if len(redeemed) - len(set(map(_hash, ignored)).intersection(redeemed)) >= cap:
                return True
        return False

    async def redeem(
        self, promotion: pricing_pb2.Promotion, order_id: str, user_id: str, deadline: Deadline
    ) -> None:
        for key, cap in _list_caps(promotion, user_id):
            change = partial(
                redeem, order=_hash(order_id), cap=cap, promotion_id=promotion.promotion_id
            )
            await self._writes.apply_change(key, change, deadline.left_ms())

    async def release(
        self, promotion_id: str, order_id: str, user_id: str, deadline: Deadline
    ) -> None:
        """Release from both ledgers, because the caps may have been edited since."""
        for key in (promotion_id, _user_key(promotion_id, user_id)):
            change = partial(release, order=_hash(order_id))
            await self._writes.apply_change(key, change, deadline.left_ms())


def _list_caps(promotion: pricing_pb2.Promotion, user_id: str) -> list[tuple[str, int]]:
    """The user's cap comes first, so that a user who is over it cannot hold up others."""
    caps = (
        (_user_key(promotion.promotion_id, user_id), promotion.max_per_user),
        (promotion.promotion_id, promotion.max_redemptions),
    )
    return [(key, cap) for key, cap in caps if cap]


def _user_key(promotion_id: str, user_id: str) -> str:
    return f"{promotion_id}/{_hash(user_id).hex()}"


def _hash(id: str) -> bytes:
    return hashlib.sha256(id.encode()).digest()[:8]


def _as_value(ledger: RedemptionLedger) -> list[Any]:
    return [_FORMAT, list(ledger.redeemed), list(ledger.released)]


def _from_value(value: Any) -> RedemptionLedger:
    match value:
        case None:
            return RedemptionLedger()
        case [format, list(redeemed), list(released)] if format == _FORMAT:
            return RedemptionLedger(tuple(redeemed), tuple(released))
    raise MalformedRecord("redemptions")
