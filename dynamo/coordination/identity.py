"""A node's identity as a writer, and the dots and request ids it issues."""

from typing import Final
from zlib import crc32

from dynamo.model.causal_history import Dot, History
from dynamo.model.types import Actor, NodeId, PartitionId
from dynamo.util.tuples import new_tuple

SEQUENCE_BITS: Final = 32
"""A counter is boot count << 32 | sequence number, so a restart never reuses a dot. After a rewind,
the boots that it skips are added to the boot count."""

_SLOT_MASK: Final = (1 << 30) - 1


class Identity:
    """A node's name, disk incarnation and boot count, and its dot counters.

    Invariant: no dot is issued twice. Counters are per (node, incarnation, partition). The boot
    count is durable before the node serves, so issuing a dot needs no disk write.

    Some issued dots may exist elsewhere but not in local records, and must not count as seen
    (dynamo.model.causal_history): those from before the last unclean start; those of a partition
    that was handed off and dropped; and those issued as a non-owner, which local hints cover only
    until one of them is dropped.
    """

    def __init__(
        self,
        node: NodeId,
        incarnation: str,
        boot_count: int,
        unclean_boot: int,
        partitions: int,
        started_ms: int = 0,
    ) -> None:
        assert 0 <= unclean_boot <= boot_count, "the unclean boot is later than the current one"
        self.node, self.incarnation = node, incarnation
        self.actor = Actor(f"{node}/{incarnation}")
        self.boot_count = boot_count
        self.started_ms = started_ms
        """Wall-clock time at which this process started."""
        self.was_closed = boot_count > 1 and not unclean_boot
        """Whether the node has been restarted, and every one of its stops was clean."""
        self._unclean = unclean_boot << SEQUENCE_BITS
        self._forgotten: dict[PartitionId, int] = {}
        self._hinted: dict[PartitionId, int] = {}
        """The latest counter issued as a non-owner, by partition."""
        self._counters = [boot_count << SEQUENCE_BITS] * partitions
        self._renewals = self._skipped = 0

    def is_unclean_start(self) -> bool:
        """Return whether this run began after a crash, or from an image of a running node."""
        return 1 < self.boot_count == (self._unclean >> SEQUENCE_BITS) - self._skipped

    def skip_boots(self, count: int) -> None:
        """Add `count` to the boot count in new dots. It replaces any smaller, earlier `count`.

        A lost history may have issued the dots of those boots, so none of them counts as seen.
        """
        if count > self._skipped:
            self._unclean += (count - self._skipped) << SEQUENCE_BITS
            self._counters = [(self.boot_count + count) << SEQUENCE_BITS] * len(self._counters)
            self._skipped = count

    def next_dot(self, partition: PartitionId, above: int = 0) -> Dot:
        """Issue a new dot.

        `above` is this node's highest counter in the item's record. It exceeds the issued counters
        only after a forged context, in which case the item continues above it.
        """
        return new_tuple(Dot, (self.actor, self.next_counter(partition, above)))

    def next_counter(self, partition: PartitionId, above: int) -> int:
        """Like `next_dot`, but return only the counter."""
        counter = self._counters[partition] = self._counters[partition] + 1
        return counter if counter > above else above + 1

    def first_request(self) -> int:
        """Return the base of this run's request ids.

        It differs between runs, since a late response to an earlier run can arrive on a new link.
        """
        slot = crc32(f"{self.actor} {self.boot_count}".encode()) + self._renewals
        return (slot & _SLOT_MASK) << 32

    def renew(self) -> None:
        """Switch to a new range of request ids, so responses to earlier requests are ignored."""
        self._renewals += 1

    def forgetting(self, partition: PartitionId, history: History) -> History:
        """Return the history for a record that replaces a corrupt local one.

        This node's dots that `history` does not cover become a gap under a new dot.
        """
        forgotten = self._counters[partition]
        self._counters[partition] = forgotten + 1
        counter = max(forgotten, history.vector.get(self.actor, 0)) + 1
        return history.with_dot(self.actor, counter, forgotten)

    def forget(self, partition: PartitionId) -> None:
        """Record that the partition's dots so far may no longer be in local records."""
        self._forgotten[partition] = self._counters[partition]

    def note_hinted_dot(self, partition: PartitionId) -> None:
        """Record that the latest dot is stored in a hint rather than a local record."""
        self._hinted[partition] = self._counters[partition]

    def hint_dropped(self, partition: PartitionId) -> None:
        """Record that a hint was dropped, possibly with dots that this node issued."""
        if partition in self._hinted:
            self.forget(partition)

    def forgotten_up_to(self, partition: PartitionId, *, non_owner: bool = False) -> int:
        """Return the counter up to which this node's dots may be missing from its records, or with
        `non_owner`, from both its records and its hints."""
        known = max(self._unclean, self._forgotten.get(partition, 0))
        return known if non_owner else max(known, self._hinted.get(partition, 0))

    def issued(self, partition: PartitionId) -> int:
        """Return the highest counter issued in the partition."""
        return self._counters[partition]
