"""The tables that a partition's Merkle trees cover.

Most partitions have the same tables. Layouts are therefore immutable and shared, and whatever is
derived from them is cached by identity, so that no work is proportional to tables x partitions.
Sharing only saves time and memory: equal layouts may be different objects.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import msgpack

from dynamo.model.types import TableId

_CACHED: Final = 64
"""A node has one layout for each set of placements with which it owns a partition."""


class Layout:
    """Each hashed table's N, or placement."""

    def __init__(self, tables: dict[TableId, int], packed: bytes) -> None:
        self.tables = tables
        self.factors = frozenset(tables.values())
        """There is one tree for each."""
        self.packed = packed
        """The msgpack form of the (table, N) pairs."""


class LayoutChange:
    """The tables that leave and enter the trees. A table with another N does both."""

    def __init__(self, before: Layout, after: Layout) -> None:
        self.leaving = dict(sorted(before.tables.items() - after.tables.items()))
        self.entering = dict(sorted(after.tables.items() - before.tables.items()))
        self.tables = sorted(self.leaving.keys() | self.entering.keys())


def build_layout(tables: Mapping[TableId, int]) -> Layout:
    """Return the layout of the tables whose N is not 0."""
    return unpack_layout(msgpack.packb(sorted([pair for pair in tables.items() if pair[1]])))


@lru_cache(maxsize=_CACHED)
def unpack_layout(packed: bytes) -> Layout:
    return Layout(dict(msgpack.unpackb(packed)), packed)


@lru_cache(maxsize=_CACHED)
def compare_layouts(before: Layout, after: Layout) -> LayoutChange:
    return LayoutChange(before, after)


@lru_cache(maxsize=_CACHED)
def amend_layout(layout: Layout, changes: tuple[tuple[TableId, int], ...]) -> Layout:
    """Return the layout in which these tables have another N; 0 removes one."""
    return build_layout({**layout.tables, **dict(changes)})


@lru_cache(maxsize=_CACHED)
def drop_unneeded_trees(layout: Layout, planned: Layout) -> Layout:
    """Return the layout without the trees that keep none of their tables in `planned`."""
    kept = {n for _, n in layout.tables.items() & planned.tables.items()}
    return build_layout({table: n for table, n in layout.tables.items() if n in kept})


NO_TABLES: Final = build_layout({})
