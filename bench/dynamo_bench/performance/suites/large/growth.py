"""Measures loading, a rebuild and a join at a large key count."""

import time
from collections.abc import AsyncIterator
from itertools import pairwise

from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.output import Check
from dynamo_bench.performance.suites.large.cluster import JOINING, LargeCluster
from dynamo_bench.performance.suites.scale import MEMORY_BYTES_MAX

STAGES = 10
RATE_RATIO_MIN = 0.7


async def measure_load(cluster: LargeCluster) -> AsyncIterator[Check]:
    """Fill the cluster; yield the rate of each tenth, and the last one's ratio to the first's."""
    keys, rates = cluster.dataset.keys, []
    pids = [node.pid for node in cluster.members]
    for first, end in pairwise(keys * stage // STAGES for stage in range(STAGES + 1)):
        cpu_s = read_cpu_s(pids)
        rates.append(await cluster.load(first, end))
        cpu_us = (read_cpu_s(pids) - cpu_s) / (end - first) * 1e6
        yield Check(
            f"load up to {end:,} keys ({cpu_us:.0f} µs of server CPU each)",
            rates[-1],
            "keys/s",
            "",
            True,
        )
    ratio, bound = rates[-1] / rates[0], f"≥ {RATE_RATIO_MIN}"
    yield Check("load rate, last tenth to first", ratio, "×", bound, ratio >= RATE_RATIO_MIN)
    size = max((node.directory / "table" / "data.mdb").stat().st_size for node in cluster.members)
    yield Check("largest table file", size / 1e6, "MB", "", True)
    yield check_memory(cluster, "while loading")


async def measure_rebuild(cluster: LargeCluster) -> AsyncIterator[Check]:
    """Replace one node's disk; yield the time until it serves and equals its co-owners."""
    node = cluster.members[-1]
    await node.kill()
    node.wipe()
    began_s = time.monotonic()
    await node.start()
    await cluster.wait_until("the rebuild", lambda status: status["state"] == "serving")
    await cluster.settle()
    yield Check("rebuild of an empty disk, verified", time.monotonic() - began_s, "s", "", True)


async def measure_join(cluster: LargeCluster) -> AsyncIterator[Check]:
    """Add a fourth node; yield the time until the final ring is current and replicas are equal."""
    nodes = cluster.nodes
    async with cluster.connected() as (database, _):
        epoch = (await database.status())["ring_epoch"]
    await nodes.join(JOINING)
    began_s = time.monotonic()
    place = "--zone", nodes.zones[JOINING], "--address", nodes.seed(JOINING)
    try:
        await Operator(lambda: nodes.seeds).member(
            "commit", "join", JOINING, *place, "--epoch", str(epoch)
        )
    except CommandFailed as error:
        raise CannotMeasure(str(error)) from None
    nodes.names.append(JOINING)
    await cluster.wait_until(
        "the join", lambda status: status["ring_epoch"] > epoch and not status["change"]
    )
    await cluster.settle()
    yield Check("join of a fourth node, verified", time.monotonic() - began_s, "s", "", True)


def check_memory(cluster: LargeCluster, when: str) -> Check:
    """Return the peak anonymous memory of any node so far."""
    peak, bound = cluster.peak_bytes, f"< {MEMORY_BYTES_MAX / 1e6:.0f}"
    return Check(f"peak anonymous memory {when}", peak / 1e6, "MB", bound, peak < MEMORY_BYTES_MAX)
