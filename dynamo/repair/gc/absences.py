"""Tells a collected record from one that the disk has lost without a checksum error.

Both are absent although their dots were seen. Only a lost record's hash is still in the Merkle
tree, so an absence counts once an audit that began after it has confirmed the tree.
"""

from dynamo.model.types import PartitionId

ABSENCES_MAX = 1024
"""Unconfirmed absences per partition. Anti-entropy finds the others again."""


class Absences:
    """Each is known by a hash of the co-owner's values."""

    def __init__(self) -> None:
        self._new: dict[PartitionId, set[int]] = {}
        self._audited: dict[PartitionId, set[int]] = {}
        self._confirmed: dict[PartitionId, set[int]] = {}

    def confirm(self, partition: PartitionId, item_hash: int) -> bool:
        """Return whether an absence is confirmed. If not, the next audit will cover it."""
        if item_hash in self._confirmed.get(partition, ()):
            return True
        if len(new := self._new.setdefault(partition, set())) < ABSENCES_MAX:
            new.add(item_hash)
        return False

    def begin_audit(self, partition: PartitionId) -> None:
        if partition in self._new:
            self._audited[partition] = self._new.pop(partition)

    def pass_audit(self, partition: PartitionId) -> None:
        if partition in self._audited:
            self._confirmed[partition] = self._audited.pop(partition)

    def forget(self, partition: PartitionId) -> None:
        for each in (self._new, self._audited, self._confirmed):
            each.pop(partition, None)
