"""A cluster of real processes whose nodes delay what they send (`shaping` in cluster.yml)."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from dynamo.config import Durability, NodeLimits, Shaping
from dynamo_bench.chaos.network.addresses import FRONT, HOST, OWN, behind_proxy
from dynamo_bench.chaos.network.conditions import Weather
from dynamo_bench.chaos.network.proxy import Proxy
from dynamo_bench.chaos.nodes import GRPC, METRICS, Nodes
from dynamo_bench.harness.cluster import free_base_port

LIMITS = {"operations_per_client_max": NodeLimits().operations_in_flight_max}
"""One benchmark client represents many, and slow links keep many operations in flight."""


class Shaped(NamedTuple):
    nodes: Nodes
    weather: Weather | None
    """None unless the cluster runs behind the proxy."""
    listeners: Mapping[str, tuple[str, int]]

    @property
    def seeds(self) -> str:
        return ",".join(self.nodes.seeds)


@asynccontextmanager
async def shaped_cluster(
    directory: Path,
    shapings: Mapping[str, Shaping],
    tables: Mapping[str, Any],
    durability: Durability,
    timing: Mapping[str, Any] | str,
    *,
    can_be_cut: bool = False,
) -> AsyncIterator[Shaped]:
    """Run one node per entry of `shapings`. Raises CannotMeasure.

    `tables` and `timing` are as in cluster.yml. `can_be_cut` adds the proxy, to allow partitions.
    """
    names = list(shapings)
    base = free_base_port((FRONT, OWN, GRPC, METRICS), len(names))
    sites = behind_proxy(names, base + FRONT, base + (OWN if can_be_cut else FRONT))
    weather = Weather(names) if can_be_cut else None
    limits = dict.fromkeys(names, LIMITS)
    shaping_config = {name: asdict(shaping) for name, shaping in shapings.items()}
    nodes = Nodes(
        directory, sites, limits, durability, tables=tables, timing=timing, shaping=shaping_config
    )
    async with AsyncExitStack() as stack:
        if weather is not None:
            fronts = {name: (site.port, site.listen_port) for name, site in sites.items()}
            await stack.enter_async_context(Proxy(weather, fronts))
        await stack.enter_async_context(nodes)
        yield Shaped(nodes, weather, {name: (HOST, at.listen_port) for name, at in sites.items()})
