"""`dynamo-bench space --tombstones`: bytes of table per deleted item, per replica."""

import asyncio
from contextlib import closing
from functools import partial
from pathlib import Path
from uuid import uuid4

from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo_bench.harness.cluster import NODES, Cluster
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.progress import create_step_logger
from dynamo_client import Database, connect

TABLES = {"siblings": "cart", "lww": "session", "crdt": "document", "strong": "ledger"}
SHORT_HISTORY = {"watch_writes_max": 100, "watch_bytes_max": 4096}
"""The history of change streams is in the table too, but does not grow with the tombstones."""
STRIP_WAIT_S = 30
"""Twice the longest time between a node's searches for expired values."""


async def measure_tombstones(keys: int, directory: Path | None) -> dict[str, int]:
    """Return, by kind of table, what one more deleted item with a UUID as its key takes.

    The first half of the items pays for what has a fixed size, such as the Merkle trees.
    """
    log, count, sizes = create_step_logger(), (keys + 1) // 2, {}
    for kind in TABLES:
        log(f"writing and deleting {2 * count:,} items in a {kind} table")
        async with Cluster(directory, node_limits=SHORT_HISTORY) as cluster:
            before = await _add_tombstones(cluster, kind, count)
            after = await _add_tombstones(cluster, kind, count)
        sizes[kind] = round((after - before) / count / NODES)
    return sizes


async def measure_stripped(keys: int, directory: Path | None) -> dict[str, int]:
    """Return what one more expired session of 1 KiB leaves on a survivor."""
    count = (keys + 1) // 2
    create_step_logger()(f"letting {count:,}, then {2 * count:,} items expire with an owner down")
    fewer, more = [await _expire_in_outage(each, directory) for each in (count, 2 * count)]
    return {"lww": round((more - fewer) / count)}


async def _expire_in_outage(count: int, directory: Path | None) -> int:
    """Return the size of a survivor's table. A restart would end the outage, so read the file."""
    async with Cluster(directory, node_limits=SHORT_HISTORY) as cluster:
        async with connect(cluster.seeds, timeout_ms=60_000) as db:
            put = partial(db.table(TABLES["lww"]).put, value=bytes(1024), ttl="2s")
            await put("all owners have met", w=NODES)
            cluster.kill_first_node()
            await for_each([str(uuid4()) for _ in range(count)], put, in_flight=128)
            await asyncio.sleep(STRIP_WAIT_S)
        await cluster.stop()
        with closing(LmdbTable(str(cluster.data / "n2" / "table"))) as table:
            return table.usage().used_bytes - table.usage().garbage_bytes


async def _add_tombstones(cluster: Cluster, kind: str, count: int) -> int:
    """Return the size of all nodes' tables afterwards."""
    async with connect(cluster.seeds, timeout_ms=60_000) as db:
        keys = [str(uuid4()) for _ in range(count)]
        await for_each(keys, partial(_write_and_delete, db, kind), in_flight=128)
    await cluster.stop()  # flushes the memtables
    await cluster.start()
    async with connect(cluster.seeds) as db:
        disks = [node["disk"] for node in (await db.status())["nodes"].values()]
    return sum(disk["used_bytes"] - disk["garbage_bytes"] for disk in disks)


async def _write_and_delete(db: Database, kind: str, key: str) -> None:
    name = TABLES[kind]
    if kind == "strong":
        await db.strong(name).put(key, 1)
        await db.strong(name).delete(key)
    elif kind == "crdt":
        await db.table(name).counter(key).add(1)
        await db.table(name).delete(key)
    else:
        await db.table(name).delete(key, await db.table(name).put(key, 1))
