"""`dynamo-node run --auto`: one command for the first boot, a restart, a lost disk and a new node.

    the store has a ring ──────────────────────▶ restart
    no ring ─▶ ask the others ─┬─ all are empty ─▶ found the cluster
                   ▲           ├─ one is running ▶ take its ring; rebuild, or join if not in it
                   └───────────┴─ otherwise

The rules are in `dynamo.membership.founding`. The reports travel in handshakes.
"""

import asyncio
import secrets
from collections.abc import Coroutine
from dataclasses import replace
from typing import Any, NamedTuple

import structlog

from dynamo.config import ClusterConfig, ConfigError
from dynamo.errors import ProtocolViolation
from dynamo.kernel.node_core import WAS_MEMBER, build_initial_topology
from dynamo.membership.founding import Found, Founding, Rebuild, Running, Wait, Waiting
from dynamo.membership.reconfiguration.candidates import describe_node
from dynamo.messages.admin.codec import build_request
from dynamo.messages.admin.commands import JoinNode, ListedNode
from dynamo.messages.membership import AdminResponse
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of
from dynamo.util.addresses import format_address
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo_node.network.loopback import describe_loopback_listener
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.assembly import Origin, build_initial_ring
from dynamo_node.runtime.directory import CannotStart, require_supported_size
from dynamo_node.runtime.join import JOINING, ask, fetch_topology, greet, listen, parse_address
from dynamo_node.runtime.node import Node

POLL_S = 0.25
"""Pause between rounds. A founder that restarts within about this time rebuilds instead."""
JOIN_RETRY_S = 1.0
REMIND_S = 30.0
"""How often an unchanged reason for waiting is logged again."""

log = structlog.get_logger()


class AutoOptions(NamedTuple):
    """The options of `run --auto`."""

    seeds: str = ""
    """HOST:PORT[,…] to ask besides the nodes in cluster.yml. If set, the node never founds."""
    zone: str = ""
    """Overrides the zone in cluster.yml."""
    host: str = ""
    """Overrides the host in cluster.yml."""
    region: str = ""
    """The region to join, if cluster.yml names none."""
    waits_for_commit: bool = False
    """Whether a new node leaves its joining to `dynamo member commit`."""


class StoppedWhileWaiting(Exception):
    """The node was told to stop before it had found its cluster."""


async def run_until_stopped[Result](
    job: Coroutine[Any, Any, Result], stop: asyncio.Future[None]
) -> Result:
    """Return the job's result. Raises StoppedWhileWaiting if `stop` completes first."""
    task = asyncio.create_task(job)
    ends: list[asyncio.Future[Any]] = [task, stop]
    try:
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
    finally:
        task.cancel()
        await asyncio.wait([task])
    if task.cancelled():
        raise StoppedWhileWaiting
    return task.result()


class AutoStart:
    """Finds a node's cluster, and adds the node to it if necessary."""

    def __init__(
        self, config: ClusterConfig, name: str, options: AutoOptions, stop: asyncio.Future[None]
    ) -> None:
        self._config, self._me, self._stop = config, config.node(name), stop
        self._zone = options.zone or self._me.zone
        self._host, self._region = options.host, options.region or self._me.region
        self._seeds = [seed.strip() for seed in options.seeds.split(",") if options.seeds]
        self._tls = NodeTls.load(config.security, name)
        self._caller = ""
        """The address of the last running node that dialed this one."""
        self._logged = ("", 0.0)
        self._listener_problem = describe_loopback_listener(self._me)

    def describe_settings(self) -> ListedNode:
        """Return the node's settings for the ring, with the overrides of its command line."""
        node, _, workers = describe_node(self._me)
        return ListedNode(
            node._replace(host=self._host or node.host, zone=self._zone), self._region, workers
        )

    async def find_origin(self, is_fresh: bool) -> Origin:
        """Wait until the node may found the cluster or has found it running.

        `is_fresh` is false if data was quarantined. Raises StoppedWhileWaiting, CannotStart.
        """
        token = secrets.token_hex(16) if is_fresh and not self._seeds else ""
        founding = Founding(
            self._me.name,
            tuple(node.name for node in self._config.nodes),
            Waiting(token, self._zone, host=self._host),
            build_initial_topology(build_initial_ring(self._config), self._config).encoded(),
        )
        callbacks = Callbacks(
            lambda theirs: self._answer(founding, theirs),
            on_open=lambda link, _: None,
            on_messages=lambda link, _: link.close(f"{self._me.name} is starting"),
            on_lost=lambda link, _: None,
        )
        async with LinkSet(callbacks) as links:
            await listen(links, self._me, self._tls)
            return await run_until_stopped(self._decide(founding), self._stop)

    async def join(self, node: Node) -> None:
        """Ask the members to add this node, until it is one. Others that wait join with it.

        It may have joined and been removed between two attempts, and must then stay out.
        """
        me = self._me
        command = JoinNode(*self.describe_settings())
        while not _has_joined(node):
            hellos, failures = await self._survey(node.core.members())
            reason = "; ".join(failures) or "no member is running"
            for seed in _running_by_epoch(hellos):
                try:
                    topology = await fetch_topology(seed, self._config, self._tls)
                    if _has_joined(node):
                        return
                    if me.name in topology.members:
                        reason = "the members have added it but not yet connected to it"
                    elif hellos[seed].name in topology.members:
                        request = build_request(command, topology.epoch)
                        response = await ask(seed, self._config, request, AdminResponse, self._tls)
                        reason = response.text
                    else:
                        continue
                    break
                except CannotStart as failure:
                    reason = str(failure)
            self._log_progress("joining the cluster", reason)
            await asyncio.sleep(JOIN_RETRY_S)

    async def _decide(self, founding: Founding) -> Origin:
        loop = asyncio.get_running_loop()
        # Members that cluster.yml omits redial within this time, and so prevent a second cluster.
        listen_until = loop.time() + 1.5 * self._config.timing.reconnect_delay_ms_max / 1000
        while True:
            hellos, failures = await self._survey({})
            running = _running_by_epoch(hellos)
            decision: Found | Rebuild | Wait = Wait("listening for running members")
            if running or loop.time() >= listen_until:
                decision = founding.decide(
                    {NodeId(hello.name): _read_report(hello) for hello in hellos.values()}
                )
            if isinstance(decision, Found):
                require_supported_size(self._config)
                log.info("founding the cluster", nodes=sorted(decision.zones))
                zones, hosts = decision.zones, decision.hosts
                nodes = [
                    replace(node, zone=zones[node.name], host=hosts.get(node.name, node.host))
                    for node in self._config.nodes
                ]
                config = replace(self._config, nodes=tuple(nodes))
                topology = build_initial_topology(build_initial_ring(config), config)
                return Origin(topology, decision.roster)
            if isinstance(decision, Wait):
                reason = "; ".join([decision.reason, *failures])
            else:
                try:
                    topology = await fetch_topology(",".join(running), self._config, self._tls)
                    return Origin(topology, seeds=tuple(running))
                except CannotStart as failure:
                    reason = str(failure)
            self._log_progress("waiting for the other nodes", reason)
            await asyncio.sleep(POLL_S)

    def _answer(self, founding: Founding, theirs: Hello | None) -> Hello:
        """Report to a starting node. Refuse anyone else, who would take this for a running node."""
        assert theirs is not None, "this link set never dials"
        me, fingerprint = self._me, self._config.fingerprint()
        if theirs.role == "node" and self._config.is_same_cluster(
            theirs.cluster, theirs.founding_limits
        ):
            founding.withdraw()
            if theirs.address is not None:
                self._caller = format_address(*theirs.address)
        if theirs.role == "node" or theirs.name != JOINING:
            raise ProtocolViolation(f"{me.name} has no data and is waiting for the other nodes")
        token, zone, roster, host = founding.report
        hello = Hello("node", me.name, fingerprint, durability=me.durability)
        return hello._replace(token=token, zone=zone, roster=roster, host=host)

    async def _survey(
        self, members: dict[NodeId, tuple[str, int]]
    ) -> tuple[dict[str, Hello], list[str]]:
        """Greet every known address at once. Return the handshakes by address, and the failures."""
        if self._tls is not None:
            self._tls.reload()
        seeds = [node.seed for node in self._config.nodes if node is not self._me]
        seeds += [
            format_address(*address) for name, address in members.items() if not index_of(name)
        ]
        seeds += [*self._seeds, self._caller]
        hellos: dict[str, Hello] = {}
        failures: list[str] = []

        async def visit(seed: str) -> None:
            try:
                hello = await greet(seed, self._config, self._tls)
            except (CannotStart, ConfigError) as failure:
                failures.append(str(failure))
            else:
                if hello.name != self._me.name:
                    hellos[seed] = hello

        await asyncio.gather(*map(visit, filter(None, dict.fromkeys(seeds))))
        return hellos, sorted(failures)

    def _log_progress(self, event: str, reason: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if reason != self._logged[0] or now_s >= self._logged[1] + REMIND_S:
            self._logged = (reason, now_s)
            log.info(event, reason="; ".join(filter(None, (self._listener_problem, reason))))


def check_options(options: AutoOptions) -> None:
    """Raise ConfigError for a malformed seed, zone or host, which waiting would never correct."""
    for seed in options.seeds.split(",") if options.seeds else ():
        parse_address(seed.strip())
    for flag, value, length in ("--zone", options.zone, 63), ("--host", options.host, 253):
        if len(value) > length or not value.isprintable():
            raise ConfigError(flag, f"{value!r} must be at most {length} printable characters")


def _read_report(hello: Hello) -> Waiting | Running:
    if hello.incarnation:
        return Running(hello.roster)
    return Waiting(hello.token, hello.zone, hello.roster, hello.host)


def _has_joined(node: Node) -> bool:
    return node.me in node.core.topology.members or bool(node.engine.get_meta(WAS_MEMBER))


def _running_by_epoch(hellos: dict[str, Hello]) -> list[str]:
    """Return the addresses of the running nodes, those with the newest ring first."""
    running = [seed for seed, hello in hellos.items() if hello.incarnation]
    return sorted(running, key=lambda seed: -hellos[seed].epoch)
