"""A snapshot goes into a new cluster: each record, with its history, to all owners of its item.

The new cluster may have other nodes, another N and another Q: an item is placed as any write would
be. Its nodes are other writers than those of the old one, so no dot is issued again.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    DIGESTS_REQUEST,
    DIGESTS_RESPONSE,
    END_RESTORE,
    PUT_RESTORED,
    RESTORED,
    DigestsResponse,
)
from dynamo.model.keys import item_key, parse_item_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.records.fingerprint import fingerprint
from dynamo.ring import partition_of, token_of
from dynamo_client._cluster.view import View
from dynamo_client.backups.manifest import Manifest, read_manifest, read_records, verify
from dynamo_client.backups.progress import PATIENCE_MS, Progress, together
from dynamo_client.database import Database

ITEMS_AT_ONCE = 512
"""Records that are sent before the next are read. Raising it: faster, longer pauses of the nodes;
lowering it: the reverse."""
BYTES_AT_ONCE = 2 << 20
ASK_MS = 10_000.0
"""How long a node may take to make these durable."""
PAUSE_MS = 100
"""Before a node that could not take them is asked again."""

Digests = dict[tuple[int, int], int]
"""By partition and N: the root of the hash tree over its items."""


class Restored(NamedTuple):
    """What became of it."""

    manifest: Manifest
    differing: list[int]
    """Partitions of which some owner holds something else than the snapshot."""


async def restore(db: Database, name: str, said: Progress) -> Restored:
    """Check the snapshot, then send all of it, then compare. Done again, it goes on. Raises
    DynamoError."""
    manifest = read_manifest(name)
    await asyncio.to_thread(verify, name, manifest)
    view = db.view()
    tables = _tables(manifest, view)
    writers = tuple(manifest.writers.values())
    whole = await _all(db, BEGIN_RESTORE, bytes.fromhex(manifest.sha256), writers)
    if whole.issuperset(view.rings.members):
        raise InvalidRequest("records are here already: this snapshot was restored, all of it")
    wanted: Digests = defaultdict(int)
    for batch in _batches(_placed(name, tables, view)):
        await _send(db, batch, view, whole)
        for partition, table, key, record in batch:
            if not table.is_strong:  # hash trees are over records
                wanted[partition, table.n] ^= fingerprint(key, record)
        said.add(len(batch))
    differing: set[int] = set()
    for node in view.rings.members:
        for place, digest in (await digests(db, node)).items():
            if wanted.get(place, 0) != digest:
                differing.add(place[0])
    await _all(db, END_RESTORE)
    return Restored(manifest, sorted(differing))


async def digests(db: Database, node: NodeId) -> Digests:
    """What a node holds, when it has looked through all of it. Raises Unavailable."""
    until_s = asyncio.get_running_loop().time() + PATIENCE_MS / 1000
    while True:
        told: DigestsResponse = await _ask(db, node, DIGESTS_REQUEST, DIGESTS_RESPONSE)
        if not told.growing:
            return {(partition, n): digest for partition, n, digest in told.digests}
        if asyncio.get_running_loop().time() >= until_s:
            raise Failure(Code.DEADLINE_EXCEEDED, f"{node} still reads what it holds").error()
        await asyncio.sleep(PAUSE_MS / 1000)


class Placed(NamedTuple):
    """A record where it belongs in the new cluster."""

    partition: PartitionId
    table: TableConfig
    key: ItemKey
    record: bytes


def _tables(manifest: Manifest, view: View) -> dict[int, TableConfig]:
    """The new cluster's tables by the ids of the old one. Raises InvalidRequest."""
    found: dict[int, TableConfig] = {}
    for old in manifest.tables:
        new = view.by_name.get(old["name"])
        if new is None or new.conflict_rule != old["conflict_rule"]:
            rule = f"{old['name']} with the conflict rule {old['conflict_rule']}"
            raise InvalidRequest(f"the new cluster needs a table {rule}, as the old one had")
        found[old["id"]] = new
    return found


def _placed(name: str, tables: Mapping[int, TableConfig], view: View) -> Iterator[Placed]:
    for old_key, record in read_records(name):
        _, old, key, sort_key = parse_item_key(old_key)
        table = tables[old]
        partition = partition_of(token_of(TableId(table.id), key), view.ring.partitions)
        yield Placed(partition, table, item_key(partition, table.id, key, sort_key), record)


def _batches(items: Iterator[Placed]) -> Iterator[list[Placed]]:
    batch: list[Placed] = []
    size = 0
    for item in items:
        batch.append(item)
        size += len(item.record)
        if len(batch) == ITEMS_AT_ONCE or size >= BYTES_AT_ONCE:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


async def _send(db: Database, batch: list[Placed], view: View, whole: set[NodeId]) -> None:
    """Return when all owners hold all of it durably; those who are `whole` do already."""
    by_owner: dict[NodeId, list[tuple[ItemKey, bytes]]] = defaultdict(list)
    for partition, table, key, record in batch:
        for owner in view.rings.owners(partition, table.n):
            if owner not in whole:
                by_owner[owner].append((key, record))
    await together(
        _ask(db, owner, PUT_RESTORED, RESTORED, view.ring.epoch, tuple(items))
        for owner, items in by_owner.items()
    )


async def _all(db: Database, kind: int, *body: object) -> set[NodeId]:
    """The nodes that know every owner to have all."""
    whole: set[NodeId] = set()

    async def ask(node: NodeId) -> None:
        if (await _ask(db, node, kind, RESTORED, *body)).whole:
            whole.add(node)

    await together(ask(node) for node in db.view().rings.members)
    return whole


async def _ask(db: Database, node: NodeId, kind: int, wanted: int, *body: Any) -> Any:
    """The answer, of kind `wanted`, also of a node that starts again meanwhile. Raises
    DynamoError."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + PATIENCE_MS / 1000
    while True:
        try:
            return await db.ask(node, kind, wanted, *body, timeout_ms=ASK_MS)
        except Unavailable as error:
            failure = error.failure
            if failure.code == Code.WRONG_RING or loop.time() >= until_s:
                told = failure._replace(message=f"{node}: {failure.message}; restore again")
                raise told.error() from None
            await asyncio.sleep(max(failure.retry_after_ms, PAUSE_MS) / 1000)
