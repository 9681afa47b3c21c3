"""Key ranges and cursors for queries (one partition key) and scans (all partitions in order).

Invariant: a range is an open interval of item keys within one partition of one table, so the
remainder after any item is again a range. A cursor is a key and names no node, so it survives ring
changes.
"""

from operator import lt
from typing import NamedTuple
from zlib import crc32

from dynamo.errors import InvalidRequest
from dynamo.model.keys import item_key, partition_of_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, PartitionId, TableId

CURSOR_FORMAT = b"\x01"
_CHECK_BYTES = 4


class KeyRange(NamedTuple):
    """The item keys with after < key < until, descending if `reverse`."""

    after: ItemKey
    until: ItemKey
    reverse: bool = False

    def behind(self, key: ItemKey) -> KeyRange:
        """Return the remainder after `key`."""
        after, until, reverse = self
        return KeyRange(after, key, reverse) if reverse else KeyRange(key, until, reverse)

    @property
    def edge(self) -> ItemKey:
        """The bound at which iteration starts."""
        return self.until if self.reverse else self.after

    @property
    def end(self) -> ItemKey:
        """The bound at which iteration stops."""
        return self.after if self.reverse else self.until

    def holds(self, keys: list[ItemKey]) -> bool:
        """Return whether the keys are within the range, distinct and in its order."""
        bounded = [self.after, *(reversed(keys) if self.reverse else keys), self.until]
        return not keys or all(map(lt, bounded, bounded[1:], strict=False))


class RangeScan(NamedTuple):
    """The unread part of a query or scan: `span`, then any remaining partitions."""

    span: KeyRange
    partitions: int = 0
    """The ring's partition count for a scan; 0 for a query."""

    def behind(self, upto: ItemKey) -> RangeScan | None:
        """Return the remainder after a page, or None.

        An empty `upto` means that the span ended; one in a later partition, that that one did too.
        """
        if upto and upto[:2] == self.span.after[:2]:
            return self._replace(span=self.span.behind(upto))
        partition = PartitionId(partition_of_key(upto or self.span.after) + 1)
        if partition >= self.partitions:
            return None
        return self._replace(span=KeyRange(*table_bounds(partition, table_of_key(self.span.after))))

    def resumed(self, cursor: bytes) -> RangeScan:
        """Return the remainder after a cursor of the same query or scan. Raises InvalidRequest."""
        position = decode_cursor(cursor)
        span = self.span
        if self.partitions:
            partition = partition_of_key(position)
            span = KeyRange(*table_bounds(partition, table_of_key(span.after)))
            if partition >= self.partitions:
                raise InvalidRequest("the cursor belongs to another cluster; restart the scan")
        if not span.after <= position <= span.until:
            raise InvalidRequest("the cursor belongs to another query; use the same key and range")
        return self._replace(span=span.behind(position))


def build_query_range(
    partition: PartitionId,
    table: TableId,
    key: bytes,
    start: bytes = b"",
    stop: bytes | None = None,
    prefix: bytes = b"",
    *,
    reverse: bool = False,
    sort_key_bytes_max: int,
) -> RangeScan:
    """Select the sort keys of one partition key that are in [start, stop) and have `prefix`."""
    base = item_key(partition, table, key, b"")
    first = max(start, prefix)
    # Without a lower bound, cut the terminator in half: no key sorts between that and the first
    # item.
    after = base + _predecessor(first, sort_key_bytes_max) if first else base[:-1]
    until = _prefix_end(base + prefix)
    if stop is not None:
        until = min(until, base + stop)
    return RangeScan(KeyRange(ItemKey(after), ItemKey(until), reverse))


def cut_to_partition_key(after: ItemKey) -> ItemKey:
    """Return the item key without a sort key from which a query's lower bound was built."""
    return ItemKey(after[:6] + (after[6:] + b"\x01").partition(b"\x00\x01")[0] + b"\x00\x01")


def build_scan_range(table: TableId, partitions: int) -> RangeScan:
    """Select all items of a table."""
    return RangeScan(KeyRange(*table_bounds(PartitionId(0), table)), partitions)


def encode_cursor(position: ItemKey) -> bytes:
    body = CURSOR_FORMAT + position
    return body + crc32(body).to_bytes(_CHECK_BYTES, "big")


def decode_cursor(cursor: bytes) -> ItemKey:
    """Return the key in a cursor. Raises InvalidRequest if the cursor is corrupt."""
    body, check = cursor[:-_CHECK_BYTES], cursor[-_CHECK_BYTES:]
    is_intact = crc32(body).to_bytes(_CHECK_BYTES, "big") == check
    if not is_intact or body[:1] != CURSOR_FORMAT or len(body) < 7:
        raise InvalidRequest("invalid cursor; pass one returned by an earlier query or scan")
    return ItemKey(body[1:])


def _predecessor(key: bytes, bytes_max: int) -> bytes:
    """Return the greatest string of at most `bytes_max` bytes below the non-empty `key`."""
    if key[-1] == 0:
        return key[:-1]
    return key[:-1] + bytes([key[-1] - 1]) + b"\xff" * (bytes_max - len(key))


def _prefix_end(key: bytes) -> bytes:
    """Return the least string above all with the prefix `key`, which must not be all FF."""
    key = key.rstrip(b"\xff")
    return key[:-1] + bytes([key[-1] + 1])
