"""An in-memory cluster behind real loopback sockets, with per-node fault rules for client tests.

node.rule(PUT, silent)           ignore the request
node.rule(PUT, lost_answer)      apply it, but close the connection before responding
node.rule(PUT, hang_up)          close the connection without applying it
node.rule(PUT, refuse(failure))  respond with the failure
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from typing import Any

from timing.steady_loop import wall_time_s

from dynamo.config import builtin
from dynamo.errors import Code, Failure
from dynamo.messages.events import ClientGone, Disconnect, Received
from dynamo.messages.kv import PUT, failed
from dynamo.model.types import Instant, NodeId, TableId
from dynamo.testing.cluster.in_memory import InMemoryCluster
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire import Callbacks, Hello, Link, LinkSet
from dynamo_client import Database

Raw = tuple[Any, ...]
Rule = Callable[["FakeNode", Link, Raw], None]


def silent(node: FakeNode, link: Link, message: Raw) -> None:
    """Ignore the request, like a paused node."""


def hang_up(node: FakeNode, link: Link, message: Raw) -> None:
    """Close the connection, like a killed node."""
    link.abort("killed")


def lost_answer(node: FakeNode, link: Link, message: Raw) -> None:
    """Apply the request, but close the connection before responding."""
    node.dropped_responses.add(message[1])
    node.feed_later(Received(node.number(link), (message,)))
    link.abort("killed")


def refuse(failure: Failure) -> Rule:
    """Respond with a failure."""

    def answer(node: FakeNode, link: Link, message: Raw) -> None:
        link.send(failed(message[1], failure))

    return answer


def reply(*answer: Any) -> Rule:
    """Respond with a fixed message, given as its kind and the fields after the id."""

    def answering(node: FakeNode, link: Link, message: Raw) -> None:
        link.send((answer[0], message[1], *answer[1:]))

    return answering


class FakeNode:
    """One node's listener, fault rules and log of client requests."""

    def __init__(self, cluster: FakeCluster, name: NodeId) -> None:
        self.cluster, self.name = cluster, name
        self.asked: list[Raw] = []
        self.dropped_responses: set[int] = set()
        """Request ids."""
        self._rules: dict[int, list[tuple[Rule, int]]] = {}
        self._links: dict[int, Link] = {}
        self.engine = cluster.stores[name]
        callbacks = Callbacks(self._hello, self._opened, self._received, self._lost)
        self._set = LinkSet(callbacks)
        self.port = reserve_port()
        self.is_up = False

    def rule(self, kind: int, rule: Rule, times: int = 1 << 30) -> None:
        """Apply `rule` to `times` requests of this kind, after earlier rules are used up."""
        self._rules.setdefault(kind, []).append((rule, times))

    def clear(self) -> None:
        """Remove all rules."""
        self._rules.clear()

    def requests(self, kind: int) -> list[Raw]:
        """Return the client requests of one kind."""
        return [message for message in self.asked if message[0] == kind]

    async def start(self) -> None:
        """Accept clients. A restarted node stays cut off from its peers."""
        await self._set.__aenter__()
        await self._set.listen(port=self.port)
        self.is_up = True

    async def stop(self) -> None:
        """Close the listener and all client and peer connections."""
        if not self.is_up:
            return
        self.is_up = False
        await self.refuse_clients()
        for other in self.cluster.nodes:
            self.cluster.unlink(self.name, other, "killed")
        self.cluster.schedule_work()

    async def refuse_clients(self) -> None:
        """Close the listener and all client connections, until `start`."""
        for link in list(self._links.values()):
            link.abort("killed")
        await self._set.close("killed")
        self._set = LinkSet(Callbacks(self._hello, self._opened, self._received, self._lost))

    def number(self, link: Link) -> int:
        """Return a client connection's number."""
        assert isinstance(link.tag, int), "the link is not open"
        return link.tag

    def feed_later(self, event: Any) -> None:
        """Feed an event in the next iteration of the event loop."""
        asyncio.get_running_loop().call_soon(self.feed, event)

    def feed(self, event: Any) -> None:
        self.cluster.feed(self.name, event)
        self.cluster.schedule_work()

    def _hello(self, theirs: Hello | None) -> Hello:
        return Hello("node", self.name, self.cluster.config.fingerprint(), durability="memory")

    def _opened(self, link: Link, hello: Hello) -> None:
        link.tag = self.cluster.next_id()
        self._links[link.tag] = link

    def _received(self, link: Link, messages: list[Raw]) -> None:
        for message in messages:
            self.asked.append(message)
            rules = self._rules.get(message[0])
            if rules:
                rule, times = rules[0]
                rules[0] = (rule, times - 1)
                if times <= 1:
                    rules.pop(0)
                rule(self, link, message)
            else:
                self.feed(Received(self.number(link), (message,)))

    def _lost(self, link: Link, reason: str | None) -> None:
        if isinstance(link.tag, int) and self._links.pop(link.tag, None) and self.is_up:
            self.feed(ClientGone(link.tag))


_INCARNATIONS = count(1)
"""Gives each cluster distinct actors, as a restore requires."""


class FakeCluster(InMemoryCluster):
    """Nodes n1, n2, … with the built-in tables."""

    def __init__(self, nodes: int, **tables: Any) -> None:
        config = builtin(nodes, id="00" * 8)
        copy = replace(config.tables[0], name="copy", id=TableId(9))
        overridden = tuple(replace(table, **tables) for table in (*config.tables, copy))
        super().__init__(replace(config, tables=overridden))
        self.start_all(incarnation=str(next(_INCARNATIONS)))
        self._timer: asyncio.TimerHandle | None = None
        self.nodes = {node.name: FakeNode(self, node.name) for node in config.nodes}

    def __getitem__(self, name: str) -> FakeNode:
        return self.nodes[NodeId(name)]

    @property
    def seeds(self) -> str:
        """The addresses to pass to `connect`."""
        return ",".join(f"127.0.0.1:{node.port}" for node in self.nodes.values())

    def requests(self, kind: int) -> list[Raw]:
        """Return the client requests of one kind, at all nodes."""
        return [message for node in self.nodes.values() for message in node.requests(kind)]

    async def start(self) -> None:
        """Start all listeners, publish their addresses and link the nodes."""
        for node in self.nodes.values():
            await node.start()
        addresses = {name: ("127.0.0.1", node.port) for name, node in self.nodes.items()}
        for core in self.cores.values():
            core.reconfiguration.announced.update(addresses)
        self.link_all()
        self.settle()

    async def stop(self) -> None:
        for node in self.nodes.values():
            await node.stop()

    def schedule_work(self) -> None:
        """Persist now, deliver one hop per loop iteration, and check the timers in 5 ms."""
        loop = asyncio.get_running_loop()
        self.persist()
        if self.wires:
            loop.call_soon(self._deliver_hop)
        if self._timer is None:
            self._timer = loop.call_later(0.005, self._tick)

    def _deliver_hop(self) -> None:
        if self.deliver_round():
            self.schedule_work()

    def _tick(self) -> None:
        self._timer = None
        if any(node.is_up for node in self.nodes.values()):
            self.fire_timers()
            self.schedule_work()

    def now(self, name: NodeId) -> Instant:
        return _now()

    def respond(self, source: NodeId, client: int, message: Any) -> None:
        node = self.nodes[source]
        if client in node._links and message.id not in node.dropped_responses:
            node._links[client].send(message)

    def disconnect(self, source: NodeId, effect: Disconnect) -> None:
        assert isinstance(effect.to, int), f"{source} disconnected a peer: {effect}"
        self.nodes[source]._links[effect.to].close(effect.reason)


@asynccontextmanager
async def fake_cluster(nodes: int = 3, **tables: Any) -> AsyncIterator[FakeCluster]:
    """Run a cluster; `tables` overrides fields of every table."""
    cluster = FakeCluster(nodes, **tables)
    await cluster.start()
    try:
        yield cluster
    finally:
        await cluster.stop()


def leave_puts_unknown(cluster: FakeCluster) -> None:
    """Lose each put's first attempt and reject its retry, so that no timer is involved."""

    def lose_or_reject(node: FakeNode, link: Link, message: Raw) -> None:
        is_retry = message[-2]
        (refuse(Failure(Code.TOO_MANY_SIBLINGS)) if is_retry else hang_up)(node, link, message)

    for node in cluster.nodes.values():
        node.rule(PUT, lose_or_reject)


async def linked(db: Database, *names: str) -> None:
    """Wait until the client is connected to these nodes; by default, to all."""
    assert db._router is not None, "the database is closed"
    while any(db._router.links.peers[at].link is None for at in names or db._router.links.peers):
        await asyncio.sleep(0)


def pass_minutes(db: Database, minutes: float) -> None:
    """Advance the client's estimate of the cluster time."""
    assert db._router is not None, "the database is closed"
    clock, now_ms, wall_ms = db._router.clock, db._router.calls.now_ms(), wall_time_s() * 1000
    for node in db._router.links.peers:
        clock.learn(node, int(wall_ms + minutes * 60_000), now_ms, now_ms)


async def noticed(db: Database, *nodes: FakeNode) -> None:
    """Wait until the client detects that these nodes are down."""
    assert db._router is not None, "the database is closed"
    for node in nodes:
        peer = db._router.links.peers[node.name]
        while peer.link is not None or not peer.reason:
            await asyncio.sleep(0)


def owners_of(cluster: FakeCluster, table: int, key: bytes) -> list[FakeNode]:
    """Return the key's preference list."""
    partition, _ = cluster.place(key, TableId(table))
    return [cluster.nodes[node] for node in cluster.ring.preference_list(partition, 3)]


def _now() -> Instant:
    loop_ms = asyncio.get_running_loop().time() * 1000
    return Instant(loop_ms, int(wall_time_s() * 1000))
