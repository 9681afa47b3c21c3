"""What an acceptor remembers of the registers that it has collected (Rystsov 2018, section 3.1).

Invariant: a table's floor is at least the promise, the version and the operation stamps of every
register collected here or at a node that this one copied from. An absent register stands for a
deleted one with those values, so no promise is broken, no version is reused and no old operation is
applied again. Raising a floor is always safe.

The *verified* floors are those from before this node last caught up with all co-owners. A value
below them that is absent here was not merely missed. Nor was a value that is below the current
floors and was written long before that catch-up.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgpack

from dynamo.errors import CorruptData
from dynamo.messages.strong import is_ballot
from dynamo.model.keys import item_key, register_key
from dynamo.model.types import PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.strong.acceptor import NO_BALLOT, Acceptor, Ballot
from dynamo.strong.register import Register, decode_register, encode_register, may_be_collected

FLOORS = "register floors"
"""Metadata name of the floors."""
FLOORS_ROW = register_key(item_key(PartitionId(0), TableId(0), b"", b""))
"""The key under which a partition copy carries them. No item has an empty partition key."""
VERIFIED_FLOORS = "verified register floors"
VERIFIED_FLOORS_ROW = register_key(item_key(PartitionId(0), TableId(0), b"", b"verified"))
"""The same two for the verified floors."""


class Floor(NamedTuple):
    """The state of a table's absent registers."""

    promised: Ballot = NO_BALLOT
    changes: int = 0
    stamp: int = 0

    @staticmethod
    def covering(state: Acceptor) -> Floor:
        """Return the lowest floor that can replace a register. Raises CorruptData."""
        register = decode_register(state.value)
        return Floor(state.promised, register.changes, register.newest_stamp)

    def merged(self, other: Floor) -> Floor:
        return Floor(
            max(self.promised, other.promised),
            max(self.changes, other.changes),
            max(self.stamp, other.stamp),
        )

    def covers_value(self, state: Acceptor) -> bool:
        """Return whether a register has a live value that is old enough to have been collected."""
        return state.accepted <= self.promised and may_be_collected(state.value, self.as_value())

    def as_value(self) -> bytes:
        """Return the value that an absent register reports to a proposer."""
        if not (self.changes or self.stamp):
            return b""
        return encode_register(Register(self.changes, None, self.stamp))


NO_FLOOR = Floor()


class Floors:
    """The persisted floors of one node, by table."""

    def __init__(self, store: RecordStore, is_dropped: Callable[[int], bool]) -> None:
        """Raises CorruptData, which counts as a lost disk."""
        self._store, self._is_dropped = store, is_dropped
        self.encoded = store.get_meta(FLOORS) or b""
        """Empty until something is collected."""
        self._floors = decode_floors(self.encoded)
        self.verified = b""
        """An earlier value of `encoded`."""
        with suppress(CorruptData):
            self.verified = store.get_meta(VERIFIED_FLOORS) or b""
        self._unverified, self._unverified_ms = self.verified, 0.0
        self.caught_up_stamp = 0
        """Every write up to this stamp had ended before the last catch-up."""

    def of(self, table: TableId) -> Floor:
        return self._floors.get(table, NO_FLOOR)

    def record_catch_up(self, matched_ms: float, now_ms: float, stamp: int) -> None:
        """Record that this node has every register that a co-owner had at `matched_ms`.

        The writes up to `stamp` had ended by then.
        """
        self.caught_up_stamp = max(self.caught_up_stamp, stamp)
        if self._unverified != self.verified and matched_ms > self._unverified_ms:
            self.verified = self._unverified
            self._store.put_meta(VERIFIED_FLOORS, self.verified)
        if self._unverified == self.verified:
            self._unverified, self._unverified_ms = self.encoded, now_ms

    def encode_verified(self) -> bytes:
        """Return the floors below which an absent value was not merely missed; empty for none."""
        floors = decode_floors(self.verified)
        for table, floor in self._floors.items():
            if self.caught_up_stamp > floors.get(table, NO_FLOOR).stamp:
                floors[table] = floor._replace(stamp=min(floor.stamp, self.caught_up_stamp))
        return encode_floors(floors) if floors else b""

    def raise_to(self, floors: dict[TableId, Floor]) -> None:
        """Raise floors. They are logged ahead of all later writes."""
        merged = merge_floors(self._floors, floors)
        merged = {table: floor for table, floor in merged.items() if not self._is_dropped(table)}
        if merged != self._floors:
            self._floors, self.encoded = merged, encode_floors(merged)
            self._store.put_meta(FLOORS, self.encoded)


def merge_floors(one: dict[TableId, Floor], other: dict[TableId, Floor]) -> dict[TableId, Floor]:
    return one | {table: floor.merged(one.get(table, NO_FLOOR)) for table, floor in other.items()}


def encode_floors(floors: dict[TableId, Floor]) -> bytes:
    packed: bytes = msgpack.packb([(table, *floor) for table, floor in sorted(floors.items())])
    return packed


def decode_floors(data: bytes) -> dict[TableId, Floor]:
    """Decode floors; empty bytes give none. Raises CorruptData."""
    floors: dict[TableId, Floor] = {}
    try:
        for table, promised, changes, stamp in (
            msgpack.unpackb(data, use_list=False) if data else ()
        ):
            if not (is_ballot(promised) and type(table) is type(changes) is type(stamp) is int):
                raise CorruptData("malformed register floors")
            floors[TableId(table)] = Floor(Ballot(*promised), changes, stamp)
    except ValueError, TypeError, msgpack.UnpackException:
        raise CorruptData("malformed register floors") from None
    return floors
