"""`dynamo-bench space`: bytes on disk per byte stored, per replica."""

import asyncio
import json
import os
from collections.abc import Sequence
from itertools import batched
from pathlib import Path
from random import Random
from typing import Annotated

import typer
import uvloop

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import NODES, Cluster
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.options import Directory, Json, ValueBytes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.performance.suites.tombstone_space import measure_stripped, measure_tombstones
from dynamo_client import RAW, connect

TABLE = "space"
BATCH_ITEMS = 100
VALUE_BYTES = 1024
REQUIRED = 1.4
POLL_S = 1.2
"""Longer than the interval at which nodes decide whether to compact."""


def space(
    keys: Annotated[int, typer.Option(min=1, help="Number of items.")] = 200_000,
    value_bytes: ValueBytes = VALUE_BYTES,
    compress: Annotated[
        bool, typer.Option("--compress", help="Store JSON text in a compressed table.")
    ] = False,
    outage: Annotated[
        bool, typer.Option("--outage", help="With --tombstones: items expire while a node is down.")
    ] = False,
    tombstones: Annotated[
        bool, typer.Option("--tombstones", help="Measure bytes per deleted item instead.")
    ] = False,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure disk bytes per stored byte after a load and after overwriting half of it.

    Values are random bytes. The ratio counts the table's disk blocks, without `dynamo compact`.
    The log does not grow with the data and is reported separately.
    """
    if outage and not tombstones:
        raise typer.BadParameter("--outage needs --tombstones")
    if tombstones:
        if compress or value_bytes != VALUE_BYTES:
            raise typer.BadParameter("a tombstone has no value; omit --compress and --value-bytes")
        measure = measure_stripped if outage else measure_tombstones
        _print_tombstones(keys, uvloop.run(measure(keys, directory)), as_json)
        return
    phases = uvloop.run(_measure(keys, value_bytes, compress, directory))
    if as_json:
        output.print_json({"keys": keys, "value_bytes": value_bytes, "phases": phases})
        return
    for name, sizes in phases.items():
        typer.echo(
            f"{name}: {sizes['ratio']:.2f} bytes per byte and replica (required at 1 KiB: "
            f"{REQUIRED}); table {sizes['table_bytes'] / 1e6:,.1f} MB, "
            f"log {sizes['log_bytes'] / 1e6:,.1f} MB per node"
        )


def _print_tombstones(keys: int, sizes: dict[str, int], as_json: bool) -> None:
    if as_json:
        output.print_json({"keys": keys, "tombstone_bytes": sizes})
        return
    for kind, size in sizes.items():
        typer.echo(
            f"{kind}: {size} bytes per tombstone and replica; "
            f"{size * 1000 * 86_400 / 1e9:.0f} GB for a day of 1,000 deletes a second"
        )


async def _measure(
    keys: int, value_bytes: int, compress: bool, directory: Path | None
) -> dict[str, dict[str, float]]:
    log, rng = create_step_logger(), Random(0)
    phases = {}
    async with Cluster(directory) as cluster:
        async with connect(cluster.seeds) as db:
            compression = "zstd" if compress else "none"
            await db.create_table(TABLE, conflict_rule="lww", w=NODES, compression=compression)
        for name, count in (("loaded", keys), ("overwritten", keys // 2)):
            log(f"writing {count:,} items")
            await _write(cluster, rng.sample(range(keys), count), value_bytes, compress)
            await cluster.stop()  # flushes the memtables
            await cluster.start()
            await _wait_for_compaction(cluster)
            table_bytes = _allocated_bytes(cluster.data, "*/table/**/*") / NODES
            phases[name] = {
                "ratio": round(table_bytes / (keys * value_bytes), 3),
                "table_bytes": table_bytes,
                "log_bytes": _allocated_bytes(cluster.data, "*/log-*") / NODES,
            }
    return phases


async def _write(cluster: Cluster, numbers: list[int], value_bytes: int, as_text: bool) -> None:
    make_value = _make_orders if as_text else os.urandom
    async with connect(cluster.seeds, codec=RAW, timeout_ms=60_000) as db:
        table = db.table(TABLE)

        async def put_batch(batch: Sequence[int]) -> None:
            results = await table.batch_put(
                [(f"user{n:08}", make_value(value_bytes)) for n in batch]
            )
            raise_first_error(results)

        await for_each(batched(numbers, BATCH_ITEMS, strict=False), put_batch, in_flight=4)


def _make_orders(size: int) -> bytes:
    """Return JSON order lines with random article numbers, quantities and prices."""
    rng = Random()
    lines = [
        {
            "sku": f"A{rng.randrange(10**5)}",
            "quantity": rng.randrange(9),
            "cents": rng.randrange(10**4),
        }
        for _ in range(size // 40 + 1)
    ]
    return json.dumps(lines).encode()[:size]


async def _wait_for_compaction(cluster: Cluster) -> None:
    async with connect(cluster.seeds) as db, asyncio.timeout(600):
        while True:
            await asyncio.sleep(POLL_S)
            nodes = (await db.status())["nodes"].values()
            if not any(node["disk"]["compacting"] for node in nodes):
                return


def _allocated_bytes(data: Path, pattern: str) -> int:
    return sum(file.stat().st_blocks * 512 for file in data.glob(pattern))
