"""Clusters to be compared: real nodes on this machine, each with its data in a directory.

async with AsyncExitStack() as stack:
    one = await started(stack, directory, 3)
    other = await started(stack, directory, 3, durability="interval")
"""

import tempfile
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Any

from dynamo.config import Durability
from dynamo_bench.chaos.network.addresses import HOST, Site
from dynamo_bench.chaos.nodes import Nodes
from dynamo_bench.harness.cluster import free_base_port
from dynamo_bench.harness.measure import Figures


async def started(
    stack: AsyncExitStack,
    directory: Path,
    count: int,
    *,
    durability: Durability = "fsync",
    limits: Mapping[str, Any] | None = None,
) -> Nodes:
    """n1, n2, … with the tables of `dynamo_bench.chaos.nodes`, until the stack ends. Raises
    CannotMeasure."""
    own_directory = Path(tempfile.mkdtemp(dir=directory))
    base = free_base_port(nodes=count)
    places = {f"n{i + 1}": Site(HOST, base + i, HOST, base + i, HOST) for i in range(count)}
    own = {name: dict(limits) for name in places} if limits else {}
    return await stack.enter_async_context(Nodes(own_directory, places, own, durability))


def middle(measured: Sequence[Figures], name: str) -> float:
    """The median of one of the figures over all rounds."""
    return float(median(getattr(figures, name) for figures in measured))
