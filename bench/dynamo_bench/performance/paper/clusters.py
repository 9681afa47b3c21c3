"""Helpers for experiments that run local clusters."""

import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from dynamo.config import Durability
from dynamo_bench.harness.cluster import free_base_port
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.network.addresses import HOST, NodeAddress
from dynamo_bench.harness.nodes import NodeGroup


async def start_cluster(
    stack: AsyncExitStack, directory: Path, count: int, *, durability: Durability = "fsync"
) -> NodeGroup:
    """Run nodes n1, n2, ... with the chaos tables until the stack closes. Raises CannotMeasure."""
    own_directory = Path(tempfile.mkdtemp(dir=directory))
    base = free_base_port(nodes=count)
    addresses = {
        f"n{i + 1}": NodeAddress(HOST, base + i, HOST, base + i, HOST) for i in range(count)
    }
    return await stack.enter_async_context(NodeGroup(own_directory, addresses, {}, durability))


def median_of(rounds: Sequence[LatencyStats], name: str) -> float:
    """Return the median of attribute `name` over all rounds."""
    return float(median(getattr(stats, name) for stats in rounds))
