"""The restores that a cluster has agreed on, as part of its schema.

See design/backups.md#restores-close-their-tables.
"""

from typing import Any, NamedTuple

from dynamo.model.types import TableId

ID_GAP_MIN, ID_GAP_MAX = 1 << 16, 1 << 26
"""The range of the random number of table ids that a new or restored cluster skips, so that its
ids differ from those that a client remembers of a lost cluster
(design/backups.md#table-ids-after-a-restore)."""
RESTORED_FLAG = "restored"
"""In a table that is sent to clients: the latest restore of the cluster created it."""
RESTORING_FLAG = "restoring"
"""In a table that is sent to clients: a restore has yet to finish it."""


class Restore(NamedTuple):
    """An unfinished restore. Its tables are closed to everyone but the restoring client."""

    token: str
    """Random, and kept when the restore is resumed."""
    snapshot: str
    """The checksum of the snapshot."""
    began_ms: int
    tables: tuple[str, ...] = ()
    """The names of the tables that it closes; none stands for the whole cluster."""
    created: tuple[str, ...] = ()
    """The tables that did not exist before it."""
    gap: int = 0
    """What it adds to strong versions and sequence numbers; 0 until it has replaced the tables."""

    def describe(self) -> dict[str, Any]:
        """Return the entry of a node's status."""
        return {"tables": list(self.tables), "snapshot": self.snapshot, "began_ms": self.began_ms}


class Restores(NamedTuple):
    """The unfinished restores, and the traces of the latest one that replaced all tables."""

    open: tuple[Restore, ...] = ()
    first_id: int = 0
    end_id: int = 0
    """It created the tables with first_id <= id < end_id."""
    epoch: int = 0
    """The epoch in which it did."""
    finished: str = ""
    """Its snapshot, once it has finished."""

    @property
    def of_cluster(self) -> Restore | None:
        """The unfinished restore of the whole cluster, if any."""
        return next((restore for restore in self.open if not restore.tables), None)

    def find(self, table: str) -> Restore | None:
        """Return the restore that closes the table of this name, if any."""
        return self.of_cluster or next((each for each in self.open if table in each.tables), None)

    def has_created(self, table: TableId) -> bool:
        return self.first_id <= table < self.end_id

    @staticmethod
    def from_value(value: Any) -> Restores:
        """Parse the msgpack form. Raises TypeError or ValueError."""
        open, first_id, end_id, epoch, finished = value
        restores = tuple(
            Restore(str(token), str(snapshot), int(ms), _names(tables), _names(created), int(gap))
            for token, snapshot, ms, tables, created, gap in open
        )
        return Restores(restores, int(first_id), int(end_id), int(epoch), str(finished))


NO_RESTORES = Restores()


def _names(values: Any) -> tuple[str, ...]:
    return tuple(map(str, values))
