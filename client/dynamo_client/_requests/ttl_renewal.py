"""The expiry that an update without `ttl=` gives an item of a table with a TTL.

Invariant: the item never expires earlier than it would have without the update.

An item stores its expiry, but not whose TTL that was. A short lifetime may be the item's own, or
be left by an import or by an earlier TTL of the table. It therefore only causes a warning.

See design/records.md#expiry.
"""

import warnings
from typing import NamedTuple

from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.table_config import TableConfig
from dynamo.model.types import TableId
from dynamo_client._cluster.clock import FUTURE_MS
from dynamo_client._cluster.router import Router
from dynamo_client.errors import ExpiryExtended

OWN_TTL_SHARE = 0.95
"""A lifetime below this share of the table's TTL causes the warning. Raising it detects closer
TTLs, but more updates of strong items must then ask when the item was written."""


class TtlRenewal(NamedTuple):
    """Compares an item's expiry, which is 0 if unknown, with its table's current TTL."""

    router: Router
    id: TableId

    @property
    def table(self) -> TableConfig:
        return self.router.view.table_by_id(self.id)

    def would_shorten(self, expiry_ms: int) -> bool:
        """Return whether the table's TTL, counted from now, ends before this expiry."""
        return expiry_ms > self._read_time_ms() + self.table.ttl_ms + FUTURE_MS

    def may_be_short(self, expiry_ms: int) -> bool:
        """Return False if `warn_if_short` would not warn, whenever the item was written."""
        return self._is_short(expiry_ms, self._read_time_ms())

    def warn_if_short(self, expiry_ms: int, stamp: int) -> None:
        """Warn if the write with this stamp gave the item less than the table's TTL."""
        if self._is_short(expiry_ms, stamp >> LOGICAL_BITS):
            message = (
                f"an item of {self.table.name} had a shorter TTL, and now gets the table's "
                f'{self.table.ttl}; pass ttl="keep" to keep its expiry, or name the TTL'
            )
            warnings.warn(message, ExpiryExtended, stacklevel=1)

    def _is_short(self, expiry_ms: int, written_ms: int) -> bool:
        return 0 < expiry_ms < written_ms + OWN_TTL_SHARE * self.table.ttl_ms - FUTURE_MS

    def _read_time_ms(self) -> int:
        return self.router.clock.wall_ms(self.router.calls.now_ms())
