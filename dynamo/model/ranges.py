"""Items in the order of their keys: which are asked for, and how far one has come.

    query   the items of one partition key          after ──item─item─item──▶ until
    scan    those of a table, by partitions         partition 0 ─▶ 1 ─▶ ... ─▶ Q-1

Law: a span is an open interval of item keys in one partition of one table, so what is left behind
any item is a span again.

A cursor is a place between two items and names no node: it holds through every change of the ring.
"""

from itertools import pairwise
from typing import NamedTuple
from zlib import crc32

from dynamo.errors import InvalidRequest
from dynamo.model.keys import item_key, partition_of_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, PartitionId, TableId

CURSOR_FORMAT = b"\x01"
_CHECK_BYTES = 4


class KeyRange(NamedTuple):
    """All item keys with after < key < until, from the last one down if `reverse`."""

    after: ItemKey
    until: ItemKey
    reverse: bool = False

    def behind(self, key: ItemKey) -> "KeyRange":
        """What is left when everything as far as `key` was seen."""
        return self._replace(until=key) if self.reverse else self._replace(after=key)

    @property
    def edge(self) -> ItemKey:
        """Where it begins, in its direction."""
        return self.until if self.reverse else self.after

    @property
    def end(self) -> ItemKey:
        """Where it ends."""
        return self.after if self.reverse else self.until

    def holds(self, keys: list[ItemKey]) -> bool:
        """Whether the keys lie in it, in its order, each once."""
        places = [self.after, *(reversed(keys) if self.reverse else keys), self.until]
        return not keys or all(one < next_ for one, next_ in pairwise(places))


class RangeScan(NamedTuple):
    """What is still to be read: this span, and then the partitions up to `partitions`."""

    span: KeyRange
    partitions: int = 0
    """Of a scan: Q. Zero for a query, which has one span only."""

    def behind(self, upto: ItemKey) -> "RangeScan | None":
        """What is left after a page that ended at `upto`, or (empty) with its span, if anything."""
        if upto:
            return self._replace(span=self.span.behind(upto))
        partition = PartitionId(partition_of_key(self.span.after) + 1)
        if partition >= self.partitions:
            return None
        return self._replace(span=KeyRange(*table_bounds(partition, table_of_key(self.span.after))))

    def resumed(self, cursor: bytes) -> "RangeScan":
        """Going on where an earlier one of the same kind was left. Raises InvalidRequest."""
        place = decode_cursor(cursor)
        span = self.span
        if self.partitions:
            partition = partition_of_key(place)
            span = KeyRange(*table_bounds(partition, table_of_key(span.after)))
            if partition >= self.partitions:
                raise InvalidRequest("the cursor was made by another cluster")
        if not span.after <= place <= span.until:
            raise InvalidRequest("the cursor was made for another query")
        return self._replace(span=span.behind(place))


def query_of(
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
    """The items of one partition key with start <= sort key < stop that begin with `prefix`."""
    every = item_key(partition, table, key, b"")
    first = max(start, prefix)
    # Without a first one: nothing sorts between the end of the partition key and half of that end.
    after = every + _before(first, sort_key_bytes_max) if first else every[:-1]
    until = _above(every + prefix)
    if stop is not None:
        until = min(until, every + stop)
    return RangeScan(KeyRange(ItemKey(after), ItemKey(until), reverse))


def scan_of(table: TableId, partitions: int) -> RangeScan:
    """All items of a table."""
    return RangeScan(KeyRange(*table_bounds(PartitionId(0), table)), partitions)


def encode_cursor(place: ItemKey) -> bytes:
    """Opaque for who holds it."""
    body = CURSOR_FORMAT + place
    return body + crc32(body).to_bytes(_CHECK_BYTES, "big")


def decode_cursor(cursor: bytes) -> ItemKey:
    """The inverse. Raises InvalidRequest for what was cut or altered."""
    body, check = cursor[:-_CHECK_BYTES], cursor[-_CHECK_BYTES:]
    whole = crc32(body).to_bytes(_CHECK_BYTES, "big") == check
    if not whole or body[:1] != CURSOR_FORMAT or len(body) < 7:
        raise InvalidRequest("a cursor is what an earlier query or scan has given")
    return ItemKey(body[1:])


def _before(key: bytes, bytes_max: int) -> bytes:
    """The greatest string of at most so many bytes that is less than `key`, which is not empty."""
    if key[-1] == 0:
        return key[:-1]
    return key[:-1] + bytes([key[-1] - 1]) + b"\xff" * (bytes_max - len(key))


def _above(key: bytes) -> bytes:
    """The least string that is greater than all that begin with `key`, which is not all FF."""
    key = key.rstrip(b"\xff")
    return key[:-1] + bytes([key[-1] + 1])
