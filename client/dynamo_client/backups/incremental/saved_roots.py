"""The `roots` stream: each partition's settled Merkle roots, and when they can be compared.

Invariant: if a backup lists a root, it has exactly the items that this root hashes in its tables.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from dynamo.model.types import ItemKey
from dynamo_client.backups.incremental.holdings import (
    UNSETTLED,
    Difference,
    Holding,
    find_settled_roots,
)
from dynamo_client.backups.repository.streams import REMOVED, Row, StreamWriter
from dynamo_client.backups.snapshots.snapshot_writer import Snapshot

_BASIS = ItemKey(b"\xff\xffbasis")


class Basis(msgspec.Struct, array_like=True, frozen=True):
    """What decides, besides an item's hash, which record a backup has for it."""

    partitions: int
    keeps_ballots: bool
    skipped: list[str]
    restores: tuple[list[str], list[int]]
    """A restore gives all registers the same ballot, whatever their values."""
    actors: list[str]
    """A cluster that is founded again uses the same ballots again."""
    placements: dict[int, tuple[int, int]]
    """By table. They decide which tables share a tree."""
    boots: dict[str, tuple[int, ...]]
    """Each member's latest starts, oldest first; none if it was unreachable."""

    def continues(self, earlier: "Basis") -> bool:
        """Return whether equal hashes mean equal records in both."""
        rest = msgspec.structs.replace(
            earlier, actors=self.actors, placements=self.placements, boots=self.boots
        )
        return (
            rest == self
            and not self._may_be_reverted(earlier)
            and not set(self.actors).isdisjoint(earlier.actors)
            and all(earlier.placements.get(id, now) == now for id, now in self.placements.items())
        )

    def _may_be_reverted(self, earlier: "Basis") -> bool:
        """Disks that are all reverted to images issue the same dots and ballots for other values.

        That is ruled out if one member has run throughout, or if none has forgotten a start.
        """
        last = {node: boots[-1] for node, boots in earlier.boots.items() if boots}
        if any(last.get(node) in boots[-1:] for node, boots in self.boots.items()):
            return False
        members = self.boots.keys() | earlier.boots.keys()
        return any(last.get(node) not in self.boots.get(node, ()) for node in members)


def _describe_basis(snapshot: Snapshot) -> Basis:
    manifest, merger = snapshot.manifest, snapshot.merger
    sources = {each.restored_from for each in snapshot.statuses.values() if each.restored_from}
    return Basis(
        partitions=manifest.partitions,
        keeps_ballots=merger.keeps_ballots,
        skipped=sorted(merger.skipped),
        restores=(sorted(sources), sorted(snapshot.view.restored)),
        actors=sorted(manifest.writers.values()),
        placements={id: (each.placement, each.sides[0]) for id, each in merger.tables.items()},
        boots={
            node: each.store.boots if each.store else () for node, each in snapshot.statuses.items()
        },
    )


class RootComparison:
    """The roots of a snapshot, and the stream of its parent."""

    def __init__(
        self, snapshot: Snapshot, holdings: Mapping[int, Sequence[Holding]], saved: Iterable[Row]
    ) -> None:
        """Blocks while it reads `saved`."""
        self._basis, self._nodes = _describe_basis(snapshot), snapshot.nodes
        self._holdings, self._saved = holdings, dict(saved)

    def list_differences(self) -> dict[int, Difference] | None:
        """Return them by partition, or None if the parent's hashes prove nothing."""
        basis = self._saved.get(_BASIS)
        if basis is None or not self._basis.continues(msgspec.msgpack.decode(basis, type=Basis)):
            return None
        differences = {}
        for partition in range(self._basis.partitions):
            packed = self._saved.get(ItemKey(partition.to_bytes(2)), b"")
            before = frozenset(struct.unpack(f">{len(packed) // 8}Q", packed))
            holdings = self._holdings.get(partition, ())
            now = find_settled_roots(holdings, self._nodes.unreadable)
            if before != now or UNSETTLED in now:
                differences[partition] = Difference(holdings, before & now)
        return differences

    def write_changes(self, stream: StreamWriter) -> None:
        """Store what differs, once it is known which nodes could be read to the end. Blocks."""
        rows = {_BASIS: msgspec.msgpack.encode(self._basis)}
        for partition, holdings in self._holdings.items():
            roots = sorted(find_settled_roots(holdings, self._nodes.unreadable))
            rows[ItemKey(partition.to_bytes(2))] = struct.pack(f">{len(roots)}Q", *roots)
        for key in sorted(rows.keys() | self._saved.keys()):
            if rows.get(key) != self._saved.get(key):
                stream.write(key, rows.get(key, REMOVED))
        stream.flush()
