"""A cluster of three regions in network namespaces, with a host for clients in each region."""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from itertools import product
from pathlib import Path
from secrets import token_hex
from typing import Any

from dynamo_bench.chaos.checks.audit import Auditor
from dynamo_bench.harness.clients import ClientProcesses, Reply
from dynamo_bench.harness.cluster import PYTHON, CannotMeasure
from dynamo_bench.harness.network.conditions import NetworkConditions
from dynamo_bench.harness.network.shaped import LIMITS
from dynamo_bench.harness.network.wan import Wan, require_wan
from dynamo_bench.harness.nodes import NodeGroup

REGIONS = ("eu", "us", "ap")
NODES_PER_REGION = 3
EVERYWHERE = dict.fromkeys(REGIONS, NODES_PER_REGION)
"""The `regions` of a local table."""
ROUND_TRIP_MS = 80
PORT = 7400
"""Each node has a namespace to itself, so any port is free."""
POLL_S = 0.1


def list_nodes(*regions: str) -> list[str]:
    return [f"{region}{number + 1}" for region in regions for number in range(NODES_PER_REGION)]


def list_hosts(*regions: str) -> list[str]:
    """Return the regions' nodes and client hosts; the latter have their region's name."""
    return [*list_nodes(*regions), *regions]


def list_others(region: str) -> list[str]:
    return [each for each in REGIONS if each != region]


def place_globally(regions: Sequence[str]) -> dict[str, int]:
    """Return the `regions` of a global table whose home is the first."""
    return dict(zip(regions, (2, 2, 1), strict=True))


class RegionalCluster:
    def __init__(
        self,
        directory: Path,
        tables: Mapping[str, Any],
        guests: Mapping[str, str] | None = None,
        partitions: int = 256,
    ) -> None:
        """`guests` names further namespaces, with their regions. Raises CannotMeasure."""
        require_wan()
        self._directory = directory
        hosts = {host: region for region in REGIONS for host in list_hosts(region)}
        hosts |= guests or {}
        self._conditions = NetworkConditions(hosts)
        self.wan = Wan(self._conditions, hosts, PORT, ROUND_TRIP_MS, directory)
        addresses = {name: self.wan.addresses[name] for name in list_nodes(*REGIONS)}
        self.nodes = NodeGroup(
            directory,
            addresses,
            dict.fromkeys(addresses, LIMITS),
            tables=tables,
            timing="lan",
            sections={
                "cluster": {"name": "regions", "id": token_hex(16), "partitions": partitions}
            },
            node_settings={name: {"region": hosts[name]} for name in addresses},
        )
        self.auditor = Auditor(addresses, (), tables=tables)
        self._clients: dict[str, ClientProcesses] = {}

    async def start(self, stack: AsyncExitStack) -> None:
        """Run the network and the nodes until the stack unwinds. Raises CannotMeasure."""
        for resource in (self.wan, self.nodes, self.auditor):
            await stack.enter_async_context(resource)
        await self.auditor.refresh_ring()

    async def start_clients(self, stack: AsyncExitStack, module: str, **spec: Any) -> None:
        """Run `module` in each region, with `spec` plus `region` and `seeds`."""
        for region in REGIONS:
            directory = self._directory / f"clients-{region}"
            directory.mkdir()
            seeds = [self.nodes.seed(name) for name in list_nodes(region, *list_others(region))]
            own = {**spec, "region": region, "seeds": seeds}
            python = (*self.wan.addresses[region].prefix, *PYTHON)
            self._clients[region] = ClientProcesses(module, own, 1, directory, python)
        await asyncio.gather(*map(stack.enter_async_context, self._clients.values()))

    async def ask(self, region: str, do: str, /, **arguments: Any) -> Reply:
        """Send a command to a region's client. Raises CannotMeasure."""
        return await self._clients[region].ask(do=do, **arguments)

    async def ask_all(self, do: str, **arguments: Any) -> dict[str, Reply]:
        replies = await asyncio.gather(*(self.ask(each, do, **arguments) for each in REGIONS))
        return dict(zip(REGIONS, replies, strict=True))

    def list_pids(self, *regions: str) -> list[int]:
        """Return the process ids of the regions' nodes and clients."""
        nodes = [self.nodes.by_name[name].pid for name in list_nodes(*regions)]
        return nodes + [pid for region in regions for pid in self._clients[region].pids]

    def block(self, senders: Iterable[str], receivers: Iterable[str]) -> None:
        """Drop packets silently, in one direction."""
        for sender, receiver in product(senders, receivers):
            self._conditions.link(sender, receiver).held = True
        self._conditions.changed()

    def isolate(self, region: str) -> None:
        """Cut a region, with its client, off from the others."""
        inside, outside = list_hosts(region), list_hosts(*list_others(region))
        self.block(inside, outside)
        self.block(outside, inside)

    def heal(self) -> None:
        self._conditions.clear()

    async def read_lags(self, node: str) -> dict[str, dict[str, Any]]:
        """Return a node's `lag_ms` and `watermark_ms` by region; nothing if it is silent."""
        return dict((await self.auditor.status_at(node)).get("regions", {}))

    async def wait_for_replication(
        self, patience_s: float, sources: Sequence[str] = REGIONS, targets: Sequence[str] = REGIONS
    ) -> float:
        """Return the seconds until the reported lag covers all writes so far.

        Raises CannotMeasure.
        """
        began, now_ms = time.monotonic(), time.time() * 1000
        for target in targets:
            node, awaited = list_nodes(target)[0], set(sources) - {target}
            while True:
                lags = await self.read_lags(node)
                if all(each in lags and lags[each]["watermark_ms"] >= now_ms for each in awaited):
                    break
                if time.monotonic() - began > patience_s:
                    raise CannotMeasure(f"{target} has not caught up in {patience_s:g} s: {lags}")
                await asyncio.sleep(POLL_S)
        return time.monotonic() - began
