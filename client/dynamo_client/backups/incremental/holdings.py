"""What the pinned views hold of each partition, as far as their Merkle roots tell."""

import asyncio
import secrets
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from dynamo.messages.snapshot import NONCE_BYTES, PARTITION_ROOT, SNAPSHOT_SURVEY, SURVEY_SNAPSHOT
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import NodeId, TableId
from dynamo_client.backups.snapshots.merger import Merger
from dynamo_client.backups.snapshots.runs import Area
from dynamo_client.backups.snapshots.views import ViewReader

UNSETTLED = 0
"""Stands among a partition's roots for any data on which the replicas do not provably agree."""


class Holding(NamedTuple):
    """The rows of some tables in one partition and area."""

    area: Area
    tables: tuple[TableId, ...]
    root: int | None
    """None for rows outside the node's trees, such as hints."""


class Difference(NamedTuple):
    """A partition that its roots do not prove to be unchanged since the parent backup."""

    holdings: Sequence[Holding]
    same_roots: frozenset[int]


class Survey(NamedTuple):
    holdings: dict[int, list[Holding]]
    """Those that are not empty, by partition."""
    nonce: bytes
    """What this backup has left on each node that answered."""
    earlier_nonces: dict[NodeId, bytes]


async def survey_holdings(views: ViewReader, merger: Merger) -> Survey:
    """Ask every pinned node."""
    nonce, earlier = secrets.token_bytes(NONCE_BYTES), dict[NodeId, bytes]()
    found = defaultdict[int, list[Holding]](list)

    async def survey(node: NodeId) -> None:
        after = b""
        while page := await views.ask(node, SURVEY_SNAPSHOT, SNAPSHOT_SURVEY, after, nonce):
            earlier.setdefault(node, page.nonces)
            for prefix, tables, roots in page.trees:
                area = Area(node, prefix)
                for partition, root in PARTITION_ROOT.iter_unpack(roots):
                    if root:
                        found[partition].append(Holding(area, tables, root))
            for run in page.unhashed:
                prefix, start = run[:-6], run[-6:]
                if (table := table_of_key(start)) in merger.tables:
                    found[partition_of_key(start)].append(
                        Holding(Area(node, prefix), (table,), None)
                    )
            if not (after := page.resume):
                return

    await asyncio.gather(*map(survey, sorted({area.node for area in merger.areas})))
    return Survey(dict(found), nonce, earlier)


def find_settled_roots(
    holdings: Sequence[Holding], unreadable: Collection[NodeId]
) -> frozenset[int]:
    """Return the roots that each describe every copy of their tables, and perhaps UNSETTLED.

    An item's hash covers its key, so a root also identifies its tables. One that only
    `unreadable` nodes have may hash items that the backup lacks.
    """
    trees = {(each.tables, each.root) for each in holdings}
    counts = Counter(table for tables, _ in trees for table in tables)
    readable = {each.root for each in holdings if each.area.node not in unreadable}
    return frozenset(
        root
        if root and root in readable and all(counts[table] == 1 for table in tables)
        else UNSETTLED
        for tables, root in trees
    )
