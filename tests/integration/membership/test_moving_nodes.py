"""Members and clients follow nodes that return at another address."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
from fakes.forwarder import Forwarder
from processes.cluster_process import free_port, until

from dynamo.config import ClusterConfig, builtin
from dynamo_client import Database, connect
from dynamo_node import LocalCluster
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.daemon import fetch_origin_from
from dynamo_node.runtime.join import add_joining_node
from dynamo_node.runtime.node import Node

pytestmark = pytest.mark.slow

TIMEOUT_MS = 15_000


class Hosts:
    """Nodes that each start with their own copy of cluster.yml."""

    def __init__(self, path: Path) -> None:
        self.config = LocalCluster(path=path, config=replace(builtin(3), partitions=32)).config
        self.nodes: dict[str, Node] = {}
        self._stacks: dict[str, AsyncExitStack] = {}

    async def start(self, config: ClusterConfig, *names: str, **options: Any) -> None:
        for name in names:
            self._stacks[name] = stack = AsyncExitStack()
            running = running_node(config, name, **{"bootstrap": False, **options})
            self.nodes[name] = await stack.enter_async_context(running)

    async def stop(self, *names: str) -> None:
        for name in names or list(self.nodes):
            del self.nodes[name]
            await self._stacks.pop(name).aclose()

    async def converge(self) -> None:
        """Wait until every node is linked to the others and gives clients their real addresses."""

        def knows(one: Node, other: Node) -> bool:
            is_right = one.core.members().get(other.me) == other.config.addresses()[other.me]
            return is_right and one.is_linked(other.me) and one.is_serving()

        pairs = list(permutations(self.nodes.values(), 2))
        await until(lambda: all(knows(*pair) for pair in pairs), "the nodes find each other")


@pytest.fixture
async def hosts(tmp_path: Path) -> AsyncIterator[Hosts]:
    hosts = Hosts(tmp_path)
    await hosts.start(hosts.config, "n1", "n2", "n3", bootstrap=True)
    await hosts.converge()
    yield hosts
    await hosts.stop()


def with_ports(config: ClusterConfig, **ports: int) -> ClusterConfig:
    nodes = [replace(node, port=ports.get(node.name, node.port)) for node in config.nodes]
    return replace(config, nodes=tuple(nodes))


async def check_client_follows(db: Database, hosts: Hosts) -> None:
    await hosts.converge()
    peers = db._require_router().links.peers
    await until(lambda: all(peers[name].link for name in hosts.nodes), "the client links all")
    await db.table("session").put("alice", 1, w=3)
    assert (await db.table("session").get("alice", r=3)).value == 1


async def test_nodes_move_in_turn_and_each_knows_only_its_own_address(hosts: Hosts) -> None:
    """The last to move has no working address in its cluster.yml, only those that it stored."""
    async with connect(hosts.config.node("n1").seed, timeout_ms=TIMEOUT_MS) as db:
        for name in ("n2", "n1", "n3"):
            await hosts.stop(name)
            await hosts.start(with_ports(hosts.config, **{name: free_port(1)}), name)
            await check_client_follows(db, hosts)


async def test_two_nodes_that_move_at_once_meet_through_the_third(hosts: Hosts) -> None:
    await hosts.stop("n2", "n3")
    for name in ("n2", "n3"):
        await hosts.start(with_ports(hosts.config, **{name: free_port(1)}), name)
    await hosts.converge()


async def test_nodes_swap_addresses(hosts: Hosts) -> None:
    n1, n2, n3 = hosts.config.nodes
    async with connect(n1.seed, timeout_ms=TIMEOUT_MS) as db:
        await hosts.stop("n2", "n3")
        await hosts.start(with_ports(hosts.config, n2=n3.port, n3=n2.port), "n2", "n3")
        await check_client_follows(db, hosts)


async def test_all_move_with_a_joined_node_and_the_client_uses_its_seed(
    hosts: Hosts, tmp_path: Path
) -> None:
    n1, port = hosts.config.node("n1"), free_port(1)
    joined = add_joining_node(hosts.config, "n4", f"127.0.0.1:{port}", str(tmp_path / "n4"))
    await hosts.start(joined, "n4", find_origin=fetch_origin_from(n1.seed, joined, "n4"))
    async with Forwarder(n1.port) as balancer, connect(balancer.seed, timeout_ms=TIMEOUT_MS) as db:
        answer = await db.change_members("join", "n4", "n4", "", 1.0, "127.0.0.1", port)
        assert answer.verdict == "won"
        await until(lambda: len(db.ring().members) == 4, "n4 has joined")
        await hosts.stop()
        first = free_port(4)
        ports = {f"n{number + 1}": first + number for number in range(4)}
        await hosts.start(with_ports(hosts.config, **ports), "n1", "n2", "n3")
        await hosts.start(with_ports(joined, **ports), "n4")
        balancer.target = ports["n2"]
        await check_client_follows(db, hosts)


async def test_names_are_resolved_again(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """The name's first address is never served."""
    records = ["127.0.0.1"]

    async def resolve(host: str, port: int, **_: object) -> list[tuple[Any, ...]]:
        assert host == "n3.test"
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port)) for ip in records]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", resolve)
    n1, n2, n3 = hosts.config.nodes
    async with connect(n1.seed, timeout_ms=TIMEOUT_MS) as db:
        for ip in ("127.0.0.2", "127.0.0.3"):
            await hosts.stop("n3")
            records[1:] = [ip]
            named = replace(n3, address="n3.test", listen_address=ip)
            await hosts.start(replace(hosts.config, nodes=(n1, n2, named)), "n3")
            await check_client_follows(db, hosts)
