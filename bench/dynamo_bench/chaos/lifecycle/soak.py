"""The soak test: five secured nodes under the lifecycle test's load, with faults and backups.

A restart would hide a leak, so only one node is ever killed. The others are only frozen.
"""

import asyncio
import shutil
import signal
import time
from contextlib import AsyncExitStack
from itertools import count, cycle
from random import Random

from dynamo.limits import KIB, MIB
from dynamo_bench.chaos.lifecycle.deployment import ALL_NAMES, Deployment
from dynamo_bench.chaos.lifecycle.events.backups import take_backup
from dynamo_bench.chaos.lifecycle.load import SHORT_TTL_S, TableLoad
from dynamo_bench.chaos.lifecycle.resources import ResourceMeter
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.tables import KINDS
from dynamo_bench.chaos.lifecycle.tables.client import Connections
from dynamo_bench.chaos.lifecycle.tables.dynamodb import DynamoDbClient
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_bench.harness.logs import Log, add_timestamps
from dynamo_client import Unavailable

MEMBERS = ALL_NAMES[:5]
KILLED = MEMBERS[-1]
LIMITS = {
    "memory_table_bytes_max": MIB,
    "watch_writes_max": 5000,
    "watch_bytes_max": MIB // 2,
    "watched_tables_bytes_max": 2 * MIB,
}
"""Small, so that they fill early. With the defaults, these buffers grow for hours.

The watched tables' histories must still hold a round's writes, which the consumer reads at once.
"""
SIZE_LIMITS = {"value_bytes_max": MIB // 8, "record_bytes_max": MIB // 2}
"""A memtable must have room for two records."""
PAUSE_S = 0.25
TRANSACTION_PAUSE_S = 1.0
"""The longest pauses between a table's requests."""
WARM_UP_SPEEDUP = 2
"""Divides all pauses in the first third of the rounds. Besides filling the buffers, this brings
forward a single step in memory: CPython may enlarge its table of interned strings once many
short-lived entries, such as the keys of msgpack maps, have passed through it."""
RETAINED_BYTES_PER_WRITE = 2 * KIB
"""What a node may keep for a day of each transactional write: its change record and tombstones."""
ROUND_S = 180.0
OUTAGE_S = 10.0
SAMPLES = 360
VISIT_PAUSE_S = 1.0
VISIT_KEYS = 100
"""Visits write these in turn, so that many scans check a value before it is overwritten."""


class _Pace:
    """The pauses of the tables' loads, and of the visits."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self.visit_pause_s = VISIT_PAUSE_S

    def set_speedup(self, speedup: int) -> None:
        self.visit_pause_s = VISIT_PAUSE_S / speedup
        for name, table in self._scenario.tables.items():
            is_transactional = self._scenario.owners[name].is_transactional
            table.pause_s = (TRANSACTION_PAUSE_S if is_transactional else PAUSE_S) / speedup


def configure_cluster(cluster: Deployment) -> None:
    cluster.members = list(MEMBERS)
    cluster.limits = dict.fromkeys(MEMBERS, LIMITS)
    cluster.size_limits = SIZE_LIMITS


async def soak(scenario: Scenario, rng: Random, *, duration_s: float, log: Log) -> str:
    """Run rounds of a fault and a backup, and then judge the resources. Raises Violation."""
    meter = ResourceMeter(scenario.cluster.directory / "resources.log")
    started_s = time.monotonic()
    log_step = add_timestamps(log, started_s)
    faults = (_freeze_node, _kill_node)
    rounds = max(len(faults), round(duration_s / ROUND_S))
    pace, warm_up_writes = _Pace(scenario), 0
    async with asyncio.TaskGroup() as group:
        sampler = group.create_task(_sample(scenario.cluster, meter, duration_s / SAMPLES))
        is_done = asyncio.Event()
        group.create_task(_visit(scenario, pace, is_done))
        for number, fault in zip(range(1, rounds + 1), cycle(faults)):
            is_warm_up = number <= rounds // 3
            pace.set_speedup(WARM_UP_SPEEDUP if is_warm_up else 1)
            for step in (fault, _back_up_and_restore):
                detail = await step(scenario, rng)
                await scenario.verify()
                log_step(f"  {detail}")
            await asyncio.sleep(started_s + duration_s * number / rounds - time.monotonic())
            if is_warm_up:
                warm_up_writes = _count_logged_writes(scenario)
        is_done.set()
        sampler.cancel()
    writes_per_round = (_count_logged_writes(scenario) - warm_up_writes) / (rounds - rounds // 3)
    run_s = time.monotonic() - started_s
    trends = meter.compute_trends(run_s, int(writes_per_round * rounds * RETAINED_BYTES_PER_WRITE))
    await scenario.verify()
    log("\n".join(map(str, trends)))
    if growing := [str(trend) for trend in trends if not trend.is_level]:
        raise Violation(f"these resources do not level off: {'; '.join(growing)}")
    if not any(table.counts["writes on short connections"] for table in scenario.tables.values()):
        raise Violation("no write through a short connection succeeded")
    return f"{rounds} faults and restored backups; {len(trends)} resources level off"


def _count_logged_writes(scenario: Scenario) -> int:
    return sum(
        scenario.tables[kind.name].counts["writes"] for kind in KINDS if kind.is_transactional
    )


async def _freeze_node(scenario: Scenario, rng: Random) -> str:
    node = scenario.cluster.nodes[rng.choice(MEMBERS)]
    node.signal(signal.SIGSTOP)
    await asyncio.sleep(OUTAGE_S)
    node.signal(signal.SIGCONT)
    await scenario.cluster.wait_for_nodes()
    return f"froze {node.name}"


async def _kill_node(scenario: Scenario, rng: Random) -> str:
    await scenario.cluster.nodes[KILLED].kill()
    await asyncio.sleep(OUTAGE_S)
    await scenario.cluster.start_nodes(KILLED)
    await scenario.cluster.wait_for_nodes()
    return f"killed and restarted {KILLED}"


async def _back_up_and_restore(scenario: Scenario, rng: Random) -> str:
    """Restore a new backup into another cluster, and compare every table with the model."""
    await take_backup(scenario, "--full-every", "3", "--keep", "2")
    backup = scenario.backups[-1]
    async with AsyncExitStack() as stack:
        clone = await scenario.cluster.start_clone(stack, None, gateways=1)
        await clone.run_with_backups("restore", options=("--backup", backup.id))
        await clone.wait_until_healthy()
        application = await scenario.connect(stack, clone, clone.endpoints[0], "client")
        for kind in KINDS:
            table = TableLoad([kind(application)], rng, clone.patience_s)
            table.model.restore(backup.tables[kind.name])
            try:
                await table.insist(table.scan)
            except Violation as violation:
                raise Violation(f"in the restored backup {backup.id}, {violation}") from None
    await asyncio.to_thread(shutil.rmtree, clone.directory)
    return f"took and restored the backup {backup.id}"


async def _visit(scenario: Scenario, pace: _Pace, is_done: asyncio.Event) -> None:
    """Connect, write to each table and disconnect, repeatedly. Every other item has a short TTL."""
    kinds = [kind for kind in KINDS if kind is not DynamoDbClient]
    for number in count():
        await asyncio.sleep(pace.visit_pause_s)
        if is_done.is_set():  # Cancelling a write would leave its outcome out of the model.
            return
        key = f"visit{number % VISIT_KEYS}"
        ttl_s = SHORT_TTL_S if number % 2 else None
        async with AsyncExitStack() as stack:
            try:
                db = await stack.enter_async_context(scenario.cluster.connect())
            except Unavailable:
                continue
            for kind in kinds:
                table = scenario.tables[kind.name]
                async with table.lock:
                    problem = await table.put(kind(Connections(db, None, None)), key, ttl_s)
                table.counts["writes on short connections"] += not problem


async def _sample(cluster: Deployment, meter: ResourceMeter, interval_s: float) -> None:
    pids = {name: cluster.nodes[name].pid for name in MEMBERS if name != KILLED}
    pids |= {gateway.name: gateway.require_running().pid for gateway in cluster.gateways}
    started_s = time.monotonic()
    while True:
        elapsed_s = time.monotonic() - started_s
        for name, pid in pids.items():
            meter.sample_process(name, pid, elapsed_s)
        for name in MEMBERS:
            meter.sample_disk(name, cluster.nodes[name].directory, elapsed_s)
        await asyncio.sleep(interval_s)
