"""What one process knows of the earlier rings, for judging stream cursors (dynamo.model.cursors).

It is not stored. Anything may have happened before a start, or in an epoch that was skipped.
"""

from typing import NamedTuple

from dynamo.ring.joint import is_bulk_change
from dynamo.ring.ring import Ring


class RingHistory(NamedTuple):
    ring: Ring
    owners_epoch: int
    """An epoch since which `ring` has had the same owners."""
    bulk_epoch: int
    """No later epoch has added or removed several nodes."""

    def advance(self, ring: Ring, target: Ring | None, base_epoch: int) -> "RingHistory":
        """Return the history once a later epoch has been adopted."""
        if base_epoch > self.ring.epoch + 1:
            return RingHistory(ring, base_epoch, base_epoch)
        return RingHistory(
            ring,
            self.owners_epoch if ring.owners == self.ring.owners else base_epoch,
            base_epoch if is_bulk_change(ring, target) else self.bulk_epoch,
        )
