"""A cluster of real processes whose nodes delay what they send (`shaping` in cluster.yml)."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from dynamo.config import Durability, NodeLimits, Shaping
from dynamo_bench.harness.cluster import free_base_port
from dynamo_bench.harness.network.addresses import (
    HOST,
    LISTEN_OFFSET,
    PROXY_OFFSET,
    assign_addresses,
)
from dynamo_bench.harness.network.conditions import NetworkConditions
from dynamo_bench.harness.network.proxy import Proxy
from dynamo_bench.harness.nodes import GRPC, METRICS, NEW_INTERPRETER, NodeGroup

LIMITS = {"operations_per_client_max": NodeLimits().operations_in_flight_max}
"""One benchmark client represents many, and slow links keep many operations in flight."""


class ShapedCluster(NamedTuple):
    nodes: NodeGroup
    conditions: NetworkConditions | None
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
    use_proxy: bool = False,
    regions: Mapping[str, str] | None = None,
    node_settings: Mapping[str, Mapping[str, Any]] | None = None,
    sections: Mapping[str, Any] | None = None,
    program: Sequence[str] = NEW_INTERPRETER,
    endpoints: Sequence[str] = (),
) -> AsyncIterator[ShapedCluster]:
    """Run one node per entry of `shapings`. Raises CannotMeasure.

    `tables` and `timing` are as in cluster.yml. `use_proxy` adds the proxy, to allow partitions.
    `regions` gives each node's. `endpoints` names clients that have links of their own at the
    proxy. The other arguments are those of `NodeGroup`.
    """
    names = list(shapings)
    base = free_base_port((PROXY_OFFSET, LISTEN_OFFSET, GRPC, METRICS), len(names))
    addresses = assign_addresses(
        names, base + PROXY_OFFSET, base + (LISTEN_OFFSET if use_proxy else PROXY_OFFSET)
    )
    conditions = NetworkConditions([*names, *endpoints]) if use_proxy else None
    limits = dict.fromkeys(names, LIMITS)
    settings = {
        name: {"shaping": asdict(shaping), "region": (regions or {}).get(name, "")}
        | dict((node_settings or {}).get(name, {}))
        for name, shaping in shapings.items()
    }
    nodes = NodeGroup(
        directory,
        addresses,
        limits,
        durability,
        tables=tables,
        timing=timing,
        node_settings=settings,
        sections=sections,
        program=program,
    )
    async with AsyncExitStack() as stack:
        if conditions is not None:
            fronts = {name: (site.port, site.listen_port) for name, site in addresses.items()}
            await stack.enter_async_context(Proxy(conditions, fronts))
        await stack.enter_async_context(nodes)
        yield ShapedCluster(
            nodes, conditions, {name: (HOST, at.listen_port) for name, at in addresses.items()}
        )
