"""Measures a node's memory with a large strong table (`large --strong`).

Ten million Paxos writes would take most of an hour on two cores. So a sample is written by a
client, and the other keys get the sample's acceptor states through the storage engine of a stopped
node. The nodes then do the work that grows with the table: they build and compare their trees, take
more writes while one is down, and repair it.
"""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from random import Random

from dynamo.model.keys import is_register_key, item_key, register_key
from dynamo.model.types import TableId
from dynamo.ports import COPIED
from dynamo.ring.hashing import partition_of, token_of
from dynamo.storage.engine import CHANGES, DUE_INDEX, JOURNAL, LEAVES
from dynamo.storage.memory.saved_history import PART_PREFIX
from dynamo.storage.offline import read_store
from dynamo.storage.opening import open_engine
from dynamo.storage.port import Engine, EngineOptions
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.nodes import STRICT
from dynamo_bench.harness.output import Check
from dynamo_bench.performance.suites.large.cluster import Dataset, LargeCluster
from dynamo_bench.performance.suites.large.growth import check_memory

SAMPLE_KEYS = 1000
ONLINE_SHARE = 0.01
"""Of the keys, those that clients write at the end, half of them while a node is down."""
CHECKED_KEYS = 200
GROUP_KEYS = 4096
FILL_OPTIONS = EngineOptions(durability="interval", memory_bytes_max=1 << 30, log_bytes_max=1 << 30)
"""Few, large checkpoints make the fill quicker. The nodes run with their defaults."""


async def measure_strong(cluster: LargeCluster) -> AsyncIterator[Check]:
    keys = cluster.dataset.keys
    half = max(1, round(keys * ONLINE_SHARE / 2))
    sample, filled = min(SAMPLE_KEYS, keys // 2), keys - 2 * half
    await cluster.load(0, sample)
    async with cluster.connected() as (database, _):
        view = database.view()
        table, partitions = view.table(STRICT).id, view.ring.partitions
    began_s, directories = time.monotonic(), [node.directory for node in cluster.members]
    if any(statuses := await cluster.nodes.stop()):
        raise CannotMeasure(f"the nodes did not stop cleanly; exit statuses {statuses}")
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        arguments = directories, cluster.dataset, range(sample, filled), table, partitions
        await asyncio.get_running_loop().run_in_executor(pool, _fill_stores, *arguments)
    yield _check_time(f"fill of the stopped stores to {filled:,} keys", began_s)
    began_s = time.monotonic()
    await cluster.nodes.start()
    await cluster.wait_until_compared()
    yield _check_time("start, until every tree is built and compared", began_s)
    yield check_memory(cluster, "by then")
    await _read_some(cluster, filled)
    yield Check("load", await cluster.load(filled, filled + half), "keys/s", "", True)
    await cluster.members[-1].kill()
    await cluster.load(filled + half, keys)
    began_s = time.monotonic()
    await cluster.nodes.start()
    await cluster.settle()
    yield _check_time(f"restart and catch-up of a killed node on {half:,} keys", began_s)


async def _read_some(cluster: LargeCluster, keys: int) -> None:
    """Raises CannotMeasure unless clients see the filled items."""
    async with cluster.connected() as (_, table):
        for number in Random(0).choices(range(keys), k=CHECKED_KEYS):
            if not (await table.get(key := cluster.dataset.key(number))).found:
                raise CannotMeasure(f"the filled item {key!r} cannot be read")


def _check_time(name: str, began_s: float) -> Check:
    return Check(name, time.monotonic() - began_s, "s", "", True)


def _fill_stores(
    directories: Sequence[Path], dataset: Dataset, numbers: range, table: TableId, partitions: int
) -> None:
    """Fill the first store. The others become copies of it, each with its own metadata."""
    first, *others = directories
    with read_store(str(first)) as store:
        states = [data for key, data in store.records() if is_register_key(key)]
        names = _list_own_states(store.states)
    engine, _ = open_engine(str(first), FILL_OPTIONS)
    for number in numbers:
        key = dataset.key(number)
        item = item_key(partition_of(token_of(table, key), partitions), table, key, b"")
        engine.put(register_key(item), states[number % len(states)], COPIED)
        if number % GROUP_KEYS == 0:
            _flush(engine)
    engine.close_clean()
    for directory in others:
        with read_store(str(directory)) as store:
            own = store.states
        for segment in directory.glob("log-*"):
            segment.unlink()
        for file in [*first.glob("log-*"), first / "table" / "data.mdb"]:
            shutil.copyfile(file, directory / file.relative_to(first))
        engine, _ = open_engine(str(directory), FILL_OPTIONS)
        for name in names | _list_own_states(own):
            engine.put_meta(name, own.get(name, b""))
        engine.close_clean()


def _list_own_states(states: dict[str, bytes]) -> set[str]:
    """Return the names of the metadata that does not describe the records."""
    derived = CHANGES, JOURNAL, LEAVES, PART_PREFIX, DUE_INDEX
    return {name for name in states if not name.startswith(derived)}


def _flush(engine: Engine) -> None:
    while (group := engine.take_group()) is not None:
        group.run()
        engine.synced(group)
    if engine.checkpoint_due():
        engine.sync()
        if (checkpoint := engine.begin_checkpoint()) is not None:
            for write_slice in checkpoint.slices():
                write_slice()
            engine.checkpointed(checkpoint)
