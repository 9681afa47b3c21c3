"""The expiry that an update without `ttl=` gives an item of a table with a TTL.

Invariant: the item never expires earlier than it would have without the update, and it expires
later only if it has the table's TTL.

An item stores its expiry, but not whose TTL that was. So its lifetime, from its last write to its
expiry, is compared with the TTL that the table had at that write.

See design/records.md#expiry.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.table_config import TableConfig
from dynamo.model.types import TableId
from dynamo_client._cluster.clock import FUTURE_MS
from dynamo_client._cluster.router import Router

OWN_TTL_SHARE = 0.95
"""A lifetime below this share of the table's TTL is the item's own. Raising it detects closer TTLs,
but more updates of strong items must then ask when the item was written."""


class TtlRenewal(NamedTuple):
    """Compares an item's expiry, which is 0 if unknown, with its table's TTL."""

    router: Router
    id: TableId

    @property
    def table(self) -> TableConfig:
        return self.router.view.table_by_id(self.id)

    def would_shorten(self, expiry_ms: int) -> bool:
        """Return whether the table's TTL, counted from now, ends before this expiry."""
        return expiry_ms > self._read_time_ms() + self.table.ttl_ms + FUTURE_MS

    def outlasts_write(self, expiry_ms: int, stamp: int) -> bool:
        """Return whether the table's TTL, counted from this stamp, ends before this expiry."""
        return expiry_ms > (stamp >> LOGICAL_BITS) + self.table.ttl_ms + FUTURE_MS

    def may_be_own(self, expiry_ms: int) -> bool:
        """Return False if `is_own` is false, whenever the item was written."""
        return _is_short(expiry_ms, self._read_time_ms(), self.table.ttl_ms)

    def is_own(self, expiry_ms: int, stamp: int) -> bool:
        return has_own_ttl(expiry_ms, stamp, self.table.ttl_ms, self.table.former_ttls)

    def _read_time_ms(self) -> int:
        return self.router.clock.wall_ms(self.router.calls.now_ms())


def has_own_ttl(
    expiry_ms: int, stamp: int, ttl_ms: int, former_ttls: Iterable[Sequence[int]]
) -> bool:
    """Return whether the write with this stamp gave the item less than the table's TTL."""
    written_ms = stamp >> LOGICAL_BITS
    for until_ms, former_ms in former_ttls:
        if written_ms < until_ms + FUTURE_MS:  # a node hears of a change a little later
            return _is_short(expiry_ms, written_ms, min(ttl_ms, former_ms))
    return _is_short(expiry_ms, written_ms, ttl_ms)


def _is_short(expiry_ms: int, written_ms: int, ttl_ms: int) -> bool:
    return 0 < expiry_ms < written_ms + OWN_TTL_SHARE * ttl_ms - FUTURE_MS
