"""Measures what a node's return costs a cluster that holds hints for it (`behind --hints`).

Five nodes store the keys of an lww table. n3 stops, each key is overwritten, and n3 starts again.
The cost counts from its being ready until no hint is left and it has matched all of its co-owners.
"""

import asyncio
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import batched
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from dynamo_bench.harness.cluster import PYTHON, CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import NEW_INTERPRETER, NodeGroup
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.releases import RELEASE, THIS, open_release
from dynamo_bench.performance.suites.catch_up import (
    LAGGING_NODE,
    POLL_S,
    SYNC_TIMEOUT_S,
    CatchUpPlan,
)
from dynamo_bench.performance.suites.strong_catch_up import (
    BATCH_KEYS,
    BATCH_TIMEOUT_MS,
    BATCHES_IN_FLIGHT,
    LWW,
    REPAIRED,
    TABLES,
)
from dynamo_client import RAW, Database, connect

NAMES = ("n1", "n2", "n3", "n4", "n5")
SETTLE_S = 2.0
"""For the last copies of the writes, which the client does not wait for."""
STATUS_S = 0.5
SCRAPE_ATTEMPTS = 10
TRAFFIC_RATIO_MAX = 1.2
SENT_BYTES = 'dynamo_link_bytes_total{direction="out"'


class ReturnCost(NamedTuple):
    hints: int
    hint_bytes: int
    repaired: int
    """Records that anti-entropy copied, although a hint had them."""
    sent_bytes: int
    """Between all nodes."""
    cpu_s: float
    """Of all nodes."""
    seconds: float

    def describe(self) -> str:
        return (
            f"{self.hints:,} hints of {self.hint_bytes / 1e6:.1f} MB, {self.repaired:,} repairs, "
            f"{self.sent_bytes / 1e6:.1f} MB sent, {self.cpu_s:.2f} s of CPU time "
            f"in {self.seconds:.1f} s"
        )


def build_checks(costs: Mapping[str, ReturnCost]) -> list[Check]:
    ratio = costs[THIS].sent_bytes / costs[THIS].hint_bytes
    limit = f"≤ {TRAFFIC_RATIO_MAX}"
    return [Check("bytes sent to bytes of hints", ratio, "×", limit, ratio <= TRAFFIC_RATIO_MAX)]


async def measure(
    directory: Path, plan: CatchUpPlan, release: str | None, log: Log
) -> dict[str, ReturnCost]:
    """Return the costs of THIS and, given a revision, of RELEASE. Raises CannotMeasure."""
    costs: dict[str, ReturnCost] = {}
    with ExitStack() as stack:
        versions: dict[str, Sequence[str]] = {THIS: PYTHON}
        if release:
            versions[RELEASE] = stack.enter_context(open_release(release, directory))
        for version, python in versions.items():
            log(f"{version}: {LAGGING_NODE} misses its part of {plan.keys:,} writes")
            with TemporaryDirectory(dir=directory) as own:
                costs[version] = await _measure_version(Path(own), plan, python)
    return costs


async def _measure_version(directory: Path, plan: CatchUpPlan, python: Sequence[str]) -> ReturnCost:
    port = free_base_port(nodes=len(NAMES))
    nodes = NodeGroup(
        directory,
        assign_addresses(NAMES, port, port),
        {},
        tables=TABLES,
        node_settings={name: {"zone": name} for name in NAMES},
        program=(*python, *NEW_INTERPRETER),
    )
    async with nodes:
        async with connect(*nodes.seeds, codec=RAW) as db:
            await _write_all(db, plan)
            await nodes.by_name[LAGGING_NODE].stop()
            await _write_all(db, plan)
        return await _measure_return(nodes)


async def _write_all(db: Database, plan: CatchUpPlan) -> None:
    async def write_batch(numbers: Sequence[int]) -> None:
        writes = [(b"%d" % number, os.urandom(plan.value_bytes)) for number in numbers]
        raise_first_error(await db.table(LWW).batch_put(writes, timeout_ms=BATCH_TIMEOUT_MS))

    batches = batched(range(plan.keys), BATCH_KEYS, strict=False)
    await for_each(batches, write_batch, in_flight=BATCHES_IN_FLIGHT)
    await asyncio.sleep(SETTLE_S)


async def _measure_return(nodes: NodeGroup) -> ReturnCost:
    lagging = nodes.by_name[LAGGING_NODE]
    before = await _scrape(nodes)
    if not (hints := _sum(before, "dynamo_hints")):
        raise CannotMeasure(f"no node holds a hint for {LAGGING_NODE}; raise --keys")
    await lagging.start()
    pids = [node.pid for node in nodes.by_name.values()]
    began_s = time.monotonic()
    cpu_s = read_cpu_s(pids)
    await _wait_for_catch_up(nodes, began_s)
    spent_s = read_cpu_s(pids) - cpu_s
    elapsed_s = time.monotonic() - began_s
    after = await _scrape(nodes)
    return ReturnCost(
        hints,
        hint_bytes=_sum(before, "dynamo_hints_bytes"),
        repaired=_sum(after, REPAIRED) - _sum(before, REPAIRED),
        sent_bytes=_sum_sent(after) - _sum_sent(before),
        cpu_s=spent_s,
        seconds=elapsed_s,
    )


async def _wait_for_catch_up(nodes: NodeGroup, began_s: float) -> None:
    """Poll the status rather than the metrics, because a node's first scrape loads code."""
    async with connect(*nodes.seeds) as db:
        while (elapsed_s := time.monotonic() - began_s) < SYNC_TIMEOUT_S:
            statuses = (await db.status())["nodes"]
            age_ms = statuses[LAGGING_NODE].get("in_sync_age_ms", inf)
            is_matched = age_ms / 1000 < elapsed_s - POLL_S
            if is_matched and all(each.get("hints") == {} for each in statuses.values()):
                return
            await asyncio.sleep(STATUS_S)
    raise CannotMeasure(f"{LAGGING_NODE} did not catch up within {SYNC_TIMEOUT_S:.0f} s")


async def _scrape(nodes: NodeGroup) -> list[dict[str, float]]:
    """Return the metrics of the running nodes. A node's first scrape can time out."""
    running = [node for node in nodes.by_name.values() if node.is_up]
    for _ in range(SCRAPE_ATTEMPTS):
        if all(pages := await asyncio.gather(*(node.metrics() for node in running))):
            return pages
    raise CannotMeasure("a node does not serve its metrics; use an idle machine")


def _sum(pages: Sequence[Mapping[str, float]], name: str) -> int:
    return round(sum(page.get(name, 0) for page in pages))


def _sum_sent(pages: Sequence[Mapping[str, float]]) -> int:
    names = {name for page in pages for name in page if name.startswith(SENT_BYTES)}
    return sum(_sum(pages, name) for name in names)
