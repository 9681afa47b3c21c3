"""Which carts can be read and changed while nodes are down, by PR (section 4.6).

Each table has one cart in every partition for each outage, so the measured shares can be compared
exactly with those that `dynamo doctor` predicts by partition.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from dynamo.ring.hashing import partition_of, token_of
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.losses import Impact, LossModel
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.performance.paper.clusters import start_cluster
from dynamo_bench.performance.paper.document import Column, Experiment, Table, Value
from dynamo_bench.performance.paper.plan import ExperimentPlan
from dynamo_client import Database, Unavailable, connect

NODES = 5
VICTIMS = ("n2", "n3", "n4")
TABLES = {"pr2": 2, "pr1": 1, "pr0": 0}
"""The PR of each table. All have N = 3 and R = W = 2."""
IN_FLIGHT = 64
TIMEOUT_MS = 5000


class Outcome(NamedTuple):
    """Numbers of carts."""

    read: int
    partial: int
    """Read from fewer than R owners."""
    found: int
    """Read with their content."""
    changed: int


async def availability(plan: ExperimentPlan, directory: Path) -> Experiment:
    """Predict each outage on the healthy cluster, and then kill its nodes one by one."""
    machine = machine_facts()
    rows: list[list[Value]] = []
    async with AsyncExitStack() as stack:
        plan.log(f"starting {NODES} nodes")
        nodes = await start_cluster(stack, directory, NODES)
        db = await stack.enter_async_context(connect(*nodes.seeds))
        carts = {}
        for name, pr in TABLES.items():
            await db.create_table(name, n=3, r=2, w=2, pr=pr)
            for victim in VICTIMS:
                carts[name, victim] = await fill_partitions(db, name, victim)
        view = db.view()
        model = LossModel(ClusterReport(view.rings, list(view.tables.values()), {}))
        partitions = db.ring().partitions
        for down, victim in enumerate(VICTIMS, 1):
            plan.log(f"{down} of {NODES} nodes down")
            await nodes.by_name[victim].kill()
            await asyncio.sleep(plan.settle_s)
            impacts = model.assess((), VICTIMS[:down])
            for name, pr in TABLES.items():
                impact = next((each.impact for each in impacts if name in each.tables), Impact())
                outcome = await change_carts(db, name, carts[name, victim], TIMEOUT_MS)
                predicted = partitions - impact.unreadable
                counts = predicted, outcome.read, outcome.found, outcome.changed
                rows.append([down, pr, *(each / partitions for each in counts)])
    return _describe(rows, partitions, machine)


async def fill_partitions(db: Database, table: str, prefix: str) -> list[str]:
    """Store one cart in each partition, on all of its owners, and return the keys."""
    config = db.view().table(table)
    partitions = db.ring().partitions
    keys: dict[int, str] = {}
    names = (f"{prefix} {number}" for number in count())
    while len(keys) < partitions:
        key = next(names)
        keys.setdefault(partition_of(token_of(config.id, key.encode()), partitions), key)

    async def fill(key: str) -> None:
        await db.table(table, strict=True).put(key, ["apples"], w=config.n)

    await for_each(keys.values(), fill, in_flight=IN_FLIGHT)
    return list(keys.values())


async def change_carts(db: Database, table: str, keys: Sequence[str], timeout_ms: float) -> Outcome:
    """Read each cart, and write it back with one more line."""
    carts = db.table(table)
    counts = dict.fromkeys(Outcome._fields, 0)

    async def change(key: str) -> None:
        with suppress(Unavailable):
            cart = await carts.get(key, timeout_ms=timeout_ms)
            counts["read"] += 1
            counts["partial"] += cart.partial
            counts["found"] += cart.found
            lines = [*cart.get([]), "pears"]
            await carts.put(key, lines, context=cart.context, timeout_ms=timeout_ms)
            counts["changed"] += 1

    await for_each(keys, change, in_flight=IN_FLIGHT)
    return Outcome(**counts)


def _describe(
    rows: Sequence[Sequence[Value]], partitions: int, machine: Mapping[str, Any]
) -> Experiment:
    shares = "reads, predicted", "reads", "reads with the content", "additions"
    columns = [Column("nodes down", "d"), Column("PR", "d")]
    columns += [Column(header, ".1%") for header in shares]
    return Experiment(
        name="availability",
        title="Carts during an outage",
        section="Section 4.6",
        paper=(
            "The paper sends reads and writes to the first N healthy nodes, whether or not they "
            "own the item, so that a customer can always add to a cart. It gives no figures for "
            "an outage. Here the table's `pr` says how many of a read's R answers must come from "
            "owners: `pr=0` is the paper's rule, and new tables have `pr=1`."
        ),
        how=(
            f"Our figures, in the table below, come from {NODES} nodes in three zones, all on a "
            "single machine, with N = 3, R = W = 2 and sloppy quorums. For each row, we store one "
            f"cart in each of the {partitions} partitions while all nodes are up, and then kill "
            "nodes. An addition "
            "reads a cart and writes it back. The prediction is made before the outage, by the "
            "analysis of `dynamo doctor`. With `pr=0`, a cart without a running owner reads as "
            "missing, and its addition becomes a sibling of the old content."
        ),
        tables=[Table("The share of carts for which a request succeeds", columns, rows)],
        machine=machine,
    )
