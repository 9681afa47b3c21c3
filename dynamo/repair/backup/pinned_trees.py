"""The Merkle roots of a pinned view, and what the view holds besides.

Invariant: each row of a known table is either hashed in a listed root, or in a listed run. A *run*
is the rows of one partition and table among the records, the registers or one owner's hints.

See design/backups.md#incremental-backups.
"""

from bisect import bisect_right
from collections.abc import Collection
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from dynamo.merkle.tree import ROOT
from dynamo.messages.snapshot import PARTITION_ROOT, TreeRoots
from dynamo.model.keys import REGISTERS, find_item, partition_of_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import Pinned
from dynamo.repair.anti_entropy.trees import MerkleTrees

_END = ItemKey(b"\xff" * 8)


class _Trees(NamedTuple):
    """The trees of one placement."""

    prefix: bytes
    tables: tuple[TableId, ...]
    roots: dict[PartitionId, int]


class PinnedTrees:
    """Must be created in the same event as its view."""

    def __init__(
        self, records: MerkleTrees, registers: MerkleTrees, ready: AbstractSet[PartitionId]
    ) -> None:
        self._tables = {
            b"": sorted(records.copies.keys() - registers.copies.keys()),
            REGISTERS[0]: sorted(registers.copies),
        }
        self._trees: dict[TableId, _Trees] = {}
        for (prefix, tables), forest in zip(
            self._tables.items(), (records, registers), strict=True
        ):
            for n in sorted({forest.copies[table] for table in tables}):
                built = ((each, forest.tree((each, n))) for each in sorted(ready))
                roots = {each: tree.hash(ROOT) for each, tree in built if tree is not None}
                members = tuple(table for table in tables if forest.copies[table] == n)
                self._trees |= dict.fromkeys(members, _Trees(prefix, members, roots))

    def select(self, tables: Collection[TableId]) -> None:
        """Forget the trees that hash any other table."""
        selected = frozenset(tables)
        self._trees = {id: each for id, each in self._trees.items() if selected >= {*each.tables}}

    def pack_roots(self) -> tuple[TreeRoots, ...]:
        return tuple(
            (prefix, tables, b"".join(PARTITION_ROOT.pack(*each) for each in roots.items()))
            for id, (prefix, tables, roots) in self._trees.items()
            if id == tables[0]
        )

    def list_unhashed(
        self, pinned: Pinned, after: ItemKey, seeks: int
    ) -> tuple[tuple[bytes, ...], ItemKey]:
        """Return the key prefixes of the next runs outside the trees, and where to go on."""
        runs: list[bytes] = []
        for _ in range(seeks):
            if not (rows := pinned.scan(after, _END, 1)):
                return tuple(runs), ItemKey(b"")
            key, record = rows[0]
            if not record:  # the marker at the end of a table that is not selected
                after = key
                continue
            item = find_item(key)
            prefix, partition, table = key[: -len(item)], partition_of_key(item), table_of_key(item)
            if self._is_hashed(prefix, partition, table):
                after = ItemKey(prefix + self._skip_hashed(prefix, partition, table))
            else:
                first, end = table_bounds(partition, table)
                runs.append(prefix + first)
                after = ItemKey(prefix + end)
        return tuple(runs), after

    def _is_hashed(self, prefix: bytes, partition: PartitionId, table: TableId) -> bool:
        trees = self._trees.get(table)
        return trees is not None and trees.prefix == prefix and partition in trees.roots

    def _skip_hashed(self, prefix: bytes, partition: PartitionId, table: TableId) -> ItemKey:
        """Return the end of the hashed runs that follow one another from this one on."""
        tables = self._tables[prefix]
        while True:
            step, at = divmod(bisect_right(tables, table), len(tables))
            following = PartitionId(partition + step), tables[at]
            if not self._is_hashed(prefix, *following):
                return table_bounds(partition, table)[1]
            partition, table = following
