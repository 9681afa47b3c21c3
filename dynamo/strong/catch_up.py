"""How an owner takes over the values that it missed, for anti-entropy.

Invariant: a value is copied only if it has a higher ballot, and never counts as a vote. A proposer
that then chooses it chooses a proposal at least as new as every vote, so no decision is lost.

A collection needs every owner's vote for the tombstone. A value that a co-owner still had after
this node asked for it can therefore have been collected only by a removal here since then.

That fails if the co-owner's disk was rolled back. A value that is absent here and below the floor
is therefore not copied. A round decides whether it was missed or collected (`ballot_round`).

See design/repair.md#repair-of-strong-items.
"""

from collections.abc import Callable

from dynamo.errors import CorruptData
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.strong.acceptor import NO_BALLOT, Acceptor, hash_ballot
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.formats import UNPACK_ERRORS, unpack_acceptor


def hash_register(key: ItemKey, record: bytes | None) -> int:
    """Return the Merkle hash of the accepted ballot, which identifies the value; 0 without one."""
    if record is None:
        return 0
    try:
        accepted = unpack_acceptor(record).accepted
    except UNPACK_ERRORS:
        return 0
    return hash_ballot(key, accepted)


class RegisterCatchUp:
    def __init__(
        self,
        acceptors: AcceptorStore,
        is_paused: Callable[[TableId], bool],
        settle: Callable[[ItemKey], None],
    ) -> None:
        """`is_paused` returns whether a restore or a backup needs a table to stay as it is.
        `settle` schedules a no-op round."""
        self._acceptors, self._is_paused, self._settle = acceptors, is_paused, settle

    def build_header(self, record: bytes) -> bytes:
        """Return a register without its value. Raises CorruptData."""
        return Acceptor.decoded(record)._replace(value=b"").encoded()

    def is_newer(self, key: ItemKey, record: bytes) -> bool:
        """Return whether a co-owner's register, or its header, is ahead. Raises CorruptData."""
        return Acceptor.decoded(record).accepted > self._acceptors.held(key).accepted

    def is_pending(self, key: ItemKey, record: bytes) -> bool:
        """Return whether a register that was not copied waits only for a sync or a round."""
        return not self._acceptors.is_durable(key) or self._may_be_collected(key, record)

    def record_catch_up(self, matched_ms: float, now_ms: float, stamp: int) -> None:
        self._acceptors.floors.record_catch_up(matched_ms, now_ms, stamp)

    def count_removals(self, partition: PartitionId) -> int:
        return self._acceptors.removals.get(partition, 0)

    def copy(self, key: ItemKey, record: bytes, removals: int) -> bool:
        """Store a newer register, or return False if that must wait.

        `removals` is the partition's count from before the register was requested.
        """
        if self._is_paused(table_of_key(key)):
            return False
        try:
            if self._may_be_collected(key, record):
                self._settle(key)
                return False
            is_current = removals == self.count_removals(partition_of_key(key))
            return is_current and self._acceptors.catch_up(key, record)
        except CorruptData:
            return False

    def _may_be_collected(self, key: ItemKey, record: bytes) -> bool:
        floor, theirs = self._acceptors.floors.of(table_of_key(key)), Acceptor.decoded(record)
        return floor.covers_value(theirs) and self._acceptors.held(key).accepted == NO_BALLOT
