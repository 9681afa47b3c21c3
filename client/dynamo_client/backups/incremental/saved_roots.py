"""The `roots` stream: each partition's settled Merkle roots, and when they can be compared.

Invariant: if a backup lists a root, it has exactly the items that this root hashes in its tables.
"""

import struct
from collections.abc import Iterable, Mapping

import msgspec

from dynamo.model.types import ItemKey, NodeId
from dynamo_client.backups.incremental.holdings import (
    UNSETTLED,
    Difference,
    Survey,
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
    nonce: bytes
    surveyed: list[NodeId]
    """The nodes that have logged the nonce."""

    def continues(self, earlier: Basis) -> bool:
        """Return whether equal hashes mean equal records in both, barring a revert."""
        rest = msgspec.structs.replace(
            earlier,
            actors=self.actors,
            placements=self.placements,
            nonce=self.nonce,
            surveyed=self.surveyed,
        )
        return (
            rest == self
            and not set(self.actors).isdisjoint(earlier.actors)
            and all(earlier.placements.get(id, now) == now for id, now in self.placements.items())
        )

    def may_be_undone(self, nonces: Mapping[NodeId, bytes]) -> bool:
        """Return whether nodes with these nonces may have been reverted to before this backup.

        They would issue its dots and ballots again for other values. A node that has the nonce is
        also a witness to the revert of an absent one (design/repair.md#rolled-back-disks).
        """
        kept = [self.nonce in nonces[node] for node in self.surveyed if node in nonces]
        return not (kept and all(kept))


def _describe_basis(snapshot: Snapshot, survey: Survey) -> Basis:
    manifest, merger = snapshot.manifest, snapshot.merger
    sources = {each.restored_from for each in snapshot.statuses.values() if each.restored_from}
    return Basis(
        partitions=manifest.partitions,
        keeps_ballots=merger.keeps_ballots,
        skipped=sorted(merger.skipped),
        restores=(sorted(sources), sorted(snapshot.view.restored)),
        actors=sorted(manifest.writers.values()),
        placements={id: (each.placement, each.sides[0]) for id, each in merger.tables.items()},
        nonce=survey.nonce,
        surveyed=sorted(survey.earlier_nonces),
    )


class RootComparison:
    """The roots of a snapshot, and the stream of its parent."""

    def __init__(self, snapshot: Snapshot, survey: Survey, saved: Iterable[Row]) -> None:
        """Blocks while it reads `saved`."""
        self._basis, self._nodes = _describe_basis(snapshot, survey), snapshot.nodes
        self._holdings, self._saved = survey.holdings, dict(saved)
        self._nonces = survey.earlier_nonces

    def list_differences(self) -> dict[int, Difference] | None:
        """Return them by partition, or None if the parent's hashes prove nothing."""
        if _BASIS not in self._saved:
            return None
        earlier = msgspec.msgpack.decode(self._saved[_BASIS], type=Basis)
        if earlier.may_be_undone(self._nonces) or not self._basis.continues(earlier):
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
