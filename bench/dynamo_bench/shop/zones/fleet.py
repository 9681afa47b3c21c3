"""Run a shop whose zones each have a store node, a process with all services, and a vault.

The payment provider and the mail server are outside the zones. Nothing restarts by itself.
"""

import asyncio
import secrets
import shutil
import signal
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from dynamo.toolkit.process.child import ChildProcess, python_command, tie_to_parent
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port, wait_until_ready
from dynamo_bench.harness.logs import append_line
from dynamo_bench.harness.network.addresses import HOST, assign_addresses
from dynamo_bench.harness.network.conditions import NetworkConditions
from dynamo_bench.harness.network.proxy import Proxy
from dynamo_bench.harness.nodes import GRPC, METRICS, NodeGroup
from dynamo_bench.shop.buyers import ABANDONED_PRODUCT, PRODUCT
from dynamo_bench.shop.calls import Retrier, channel
from dynamo_bench.shop.process import START_TIMEOUT_S
from dynamo_bench.shop.stubs import Stubs
from dynamo_protos.shop import catalog_pb2, common_pb2, inventory_pb2

NODE, SHOP, VAULT, OUTSIDE, GATEWAY, BEHIND_PROXY = 0, 20, 50, 70, 80, 90
PORT_GROUPS = NODE, GRPC, METRICS, SHOP, VAULT, OUTSIDE, GATEWAY, BEHIND_PROXY
PRODUCTS = (PRODUCT, ABANDONED_PRODUCT, *(f"product-{number}" for number in range(7)))
POLL_S = 0.2


class Fleet:
    """Has the `facts`, `names` and `kill` of `ShopProcess`. Entering raises CannotMeasure."""

    def __init__(
        self,
        zones: int,
        stock: int,
        directory: Path | None,
        provider_latency_ms: int = 0,
        logs: Path | None = None,
        use_proxy: bool = False,
    ) -> None:
        """`use_proxy` allows `isolate`."""
        self.names = [f"z{number + 1}" for number in range(zones)]
        self._conditions = NetworkConditions(self.names) if use_proxy else None
        self.facts: dict[str, Any] = {}
        """The addresses `shop` and `vault` balance over the zones, like a load balancer."""
        self._stock, self._stack, self._logs = stock, AsyncExitStack(), logs
        self._parent = directory.absolute() if directory else None
        self._provider_options = ("--ledger=ledger", f"--latency-ms={provider_latency_ms}")
        self._processes: dict[tuple[str, str], ChildProcess] = {}
        """By program and zone."""

    async def __aenter__(self) -> Fleet:
        temporary = tempfile.TemporaryDirectory(prefix="dynamo-shop-", dir=self._parent)
        self._path = Path(self._stack.enter_context(temporary))
        self._stack.callback(self._save_node_logs)
        self._stack.push_async_callback(self._stop)
        try:
            self._port = free_base_port(PORT_GROUPS, max(2, len(self.names)))
            await self._start_store()
            await self._start_shop()
            await self._add_products()
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def kill(self, name: str) -> bool:
        """Kill all processes of a zone at once. Return False if none was running."""
        running = [
            process
            for (_, zone), process in self._processes.items()
            if zone == name and process.status is None
        ]
        for process in running:
            process.signal(signal.SIGKILL)
        node = self._nodes.by_name[name]
        was_up = node.is_up
        node.signal(signal.SIGKILL)
        return was_up or bool(running)

    @asynccontextmanager
    async def without_nodes(self, *zones: str) -> AsyncIterator[None]:
        """Kill these zones' store nodes, and start them again afterwards."""
        for zone in zones:
            await self._nodes.by_name[zone].kill()
        yield
        await self._nodes.start()

    @asynccontextmanager
    async def isolate(self, zone: str) -> AsyncIterator[None]:
        """Silently drop the store traffic between a zone's processes and the other zones."""
        assert self._conditions is not None, "the fleet has no proxy"
        with self._conditions.isolate(zone):
            yield
            for connection in list(self._proxy.connections):  # or the held data would arrive
                if connection.near.flow and connection.near.flow.link.held:
                    connection.abort()

    async def start_gateway(self, zone: str) -> str:
        """Start a gateway that calls only its own zone, and return its URL."""
        port = self._port + self.names.index(zone)
        peers = f"--address={HOST}:{port + SHOP}", f"--peer=vault={HOST}:{port + VAULT}"
        await self._start("gateway", zone, port + GATEWAY, *peers, "--rate-limit=1000/second")
        return f"http://{HOST}:{port + GATEWAY}"

    def list_node_pids(self) -> list[int]:
        return [node.pid for node in self._nodes.by_name.values()]

    def list_pids(self, *programs: str) -> list[int]:
        """The programs are `serve`, `vault`, `provider` and `sink`."""
        return [each.pid for (program, _), each in self._processes.items() if program in programs]

    def list_addresses(self, group: int) -> list[tuple[str, int]]:
        return [(HOST, self._port + group + index) for index in range(len(self.names))]

    async def _start_store(self) -> None:
        replicas = min(3, len(self.names))
        quorum = replicas // 2 + 1
        own = self._port + (BEHIND_PROXY if self._conditions else NODE)
        addresses = assign_addresses(self.names, self._port + NODE, own)
        if self._conditions:
            fronts = {name: (at.port, at.listen_port) for name, at in addresses.items()}
            self._proxy = await self._stack.enter_async_context(Proxy(self._conditions, fronts))
        self._nodes = NodeGroup(
            self._path,
            addresses,
            {},
            tables={},
            timing="lan",
            node_settings={zone: {"zone": zone, "host": zone} for zone in self.names},
            sections={
                "cluster": {"name": "zones", "id": secrets.token_hex(16), "partitions": 256},
                "defaults": {"table": {"n": replicas, "r": quorum, "w": quorum}},
            },
        )
        await self._stack.enter_async_context(self._nodes)
        until_s = time.monotonic() + START_TIMEOUT_S
        while not await self._nodes.are_healthy():
            if time.monotonic() > until_s:
                raise CannotMeasure(f"the nodes were not healthy after {START_TIMEOUT_S:g} s")
            await asyncio.sleep(POLL_S)

    async def _start_shop(self) -> None:
        outside, seeds = self._port + OUTSIDE, ("--seeds", self._join(NODE))
        self.facts = {
            "shop": f"ipv4:{self._join(SHOP)}",
            "apart": {},
            "vault": f"ipv4:{self._join(VAULT)}",
            "provider": f"{HOST}:{outside}",
            "mails": str(self._path / "mails"),
        }
        notify = f"--notify={self.facts['shop']}"
        peers = [f"--peer={name}={self.facts[name]}" for name in ("vault", "provider")]
        peers.append(f"--peer=smtp={HOST}:{outside + 1}")

        async def start_zone(index: int) -> None:
            zone, port = self.names[index], self._port + index
            await asyncio.gather(
                self._start("vault", zone, port + VAULT, *seeds, "--key-file", "vault.key"),
                self._start("serve", zone, port + SHOP, *seeds, *peers, "--simulate-carrier"),
            )

        # The first zone creates the tables and the vault's key.
        await asyncio.gather(
            self._start("provider", "", outside, *self._provider_options, notify),
            self._start("sink", "", outside + 1, "--directory", self.facts["mails"]),
            start_zone(0),
        )
        await asyncio.gather(*map(start_zone, range(1, len(self.names))))

    async def _start(self, program: str, zone: str, port: int, *options: str) -> None:
        ready_file = self._path / f"{program}-{zone}.json"
        options += ("--port", str(port), "--ready-file", str(ready_file))
        command = tie_to_parent(python_command("dynamo_shop", program, *options))
        log = partial(append_line, self._logs and self._logs / f"{ready_file.stem}.log")
        process = self._processes[program, zone] = ChildProcess(
            command, cwd=self._path, on_stderr=log
        )
        if self._conditions:
            self._conditions.endpoints[f"python {process.pid}"] = zone
        await wait_until_ready(process, ready_file, START_TIMEOUT_S)

    async def _add_products(self) -> None:
        retrier, price = Retrier(Random(0)), common_pb2.Money(currency_code="USD", units=9)
        retrier.until = time.monotonic() + START_TIMEOUT_S
        async with channel(self.facts["shop"]) as services:
            shop = Stubs(services)
            for id in PRODUCTS:
                stock = inventory_pb2.AdjustRequest(
                    product_id=id, difference=self._stock, request_id="first"
                )
                await retrier.call(shop.inventory.Adjust, stock)
                product = catalog_pb2.Product(product_id=id, name=id, price=price, featured=True)
                request = catalog_pb2.PutProductRequest(product=product)
                await retrier.call(shop.catalog.PutProduct, request)

    async def _stop(self) -> None:
        """The data is deleted, so nothing needs to drain."""
        await asyncio.gather(*(each.stop(0) for each in self._processes.values()))

    def _save_node_logs(self) -> None:
        if self._logs is not None:
            for log in self._path.glob("*.log"):
                shutil.copy(log, self._logs)

    def _join(self, group: int) -> str:
        return ",".join(f"{host}:{port}" for host, port in self.list_addresses(group))
