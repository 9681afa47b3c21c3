"""Hold back a node whose store is below the oldest supported protocol, until its cluster follows.

    greet the other nodes ─┬─ one has stored the floor ─────────▶ store the floor, and start
             ▲             ├─ each supports it, or is given up ─▶ the same
             └─────────────┴─ otherwise

Invariant: until then the node has no core. It serves nothing, writes nothing and raises nobody's
version, so it can still return to its old release. Its handshakes report the stored version.

See design/membership.md#opening-an-older-store.
"""

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import astuple

import structlog

from dynamo.config import ClusterConfig, ConfigError
from dynamo.errors import ProtocolViolation
from dynamo.kernel.node_core import WAS_MEMBER
from dynamo.membership.addresses import WILDCARDS, AddressBook
from dynamo.membership.topology import Topology
from dynamo.membership.upgrade import (
    ACTIVE_PROTOCOL,
    load_bootstrap_protocol,
    load_protocol,
)
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of
from dynamo.protocol import OLDEST_RELEASE, PROTOCOL_MIN, UNRECORDED_PROTOCOL
from dynamo.storage.port import Engine
from dynamo.util.addresses import format_address
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.changed_settings import has_fixed_fingerprint
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.join import JOINING, JOINING_HELLO, greet, listen

POLL_S = 0.25
"""Pause between rounds of greetings."""
REMIND_S = 30.0
"""How often an unchanged reason for waiting is logged again."""
CALLERS_MAX = 64
"""Addresses that callers have given, kept for one round. The others call again."""

log = structlog.get_logger()


def is_below_floor(store: Engine, topology: Topology, me: NodeId) -> bool:
    """Return whether an earlier release used this member's store below PROTOCOL_MIN.

    A new store has no version either, until the node has met its cluster.
    """
    if load_protocol(store.get_meta) >= PROTOCOL_MIN or me not in topology.members:
        return False
    if store.get_meta(ACTIVE_PROTOCOL):
        return True
    is_new_founder = load_bootstrap_protocol(store.get_meta) > PROTOCOL_MIN
    return bool(store.get_meta(WAS_MEMBER)) and not is_new_founder


def require_whole_cluster(config: ClusterConfig, topology: Topology) -> None:
    """Raise CannotStart unless `config`, whose nodes one process runs, has every member."""
    if others := _list_nodes(topology) - {node.name for node in config.nodes}:
        raise CannotStart(
            f"the data is below protocol {PROTOCOL_MIN}, and its cluster also has "
            f"{', '.join(sorted(others))}; start all its nodes with `dynamo-node` first"
        )


class FloorWait:
    """One node's wait for the other nodes of its cluster."""

    def __init__(
        self,
        config: ClusterConfig,
        name: str,
        store: Engine,
        topology: Topology,
        *,
        given_up: Collection[str],
        seeds: Collection[str],
    ) -> None:
        """`given_up` are nodes not to wait for. `seeds` are further addresses to greet."""
        self._me = config.node(name)
        self._config = config
        self._tls = NodeTls.load(config.security, name)
        self._epoch = topology.epoch
        self._stored = load_protocol(store.get_meta)
        self._has_fixed_fingerprint = has_fixed_fingerprint(store)
        self._others = _list_nodes(topology) - {self._me.name}
        self._given_up = given_up
        book, configured = AddressBook(store), config.addresses()
        ring = {node: (host, port) for node, host, port in topology.addresses}
        known = (at for node in self._others for at in book.known(node, configured, ring))
        self._seeds = {*seeds, *(format_address(*address) for address in known)}
        self._callers: set[str] = set()

    async def run(self) -> None:
        """Return once the node may store the floor. Raises CannotStart if it cannot listen."""
        callbacks = Callbacks(
            self._answer,
            on_open=lambda link, _: None,
            on_messages=lambda link, _: link.close(self._describe_wait()),
            on_lost=lambda link, _: None,
        )
        loop = asyncio.get_running_loop()
        logged, remind_s = "", 0.0
        async with LinkSet(callbacks) as links:
            await listen(links, self._me, self._tls)
            while reason := self._find_obstacle(await self._survey()):
                if reason != logged or loop.time() >= remind_s:
                    logged, remind_s = reason, loop.time() + REMIND_S
                    log.warning("waiting to upgrade the data", protocol=self._stored, reason=reason)
                await asyncio.sleep(POLL_S)

    def _find_obstacle(self, hellos: dict[str, Hello]) -> str:
        """Return why the node must keep waiting, or an empty string."""
        if any(hello.active_protocol >= PROTOCOL_MIN for hello in hellos.values()):
            return ""
        if old := [name for name, hello in hellos.items() if hello.version_max < PROTOCOL_MIN]:
            return (
                f"a release before {OLDEST_RELEASE} runs on {_join(old)}; "
                "stop all nodes, and start each on this release"
            )
        waiting = [hello for hello in hellos.values() if not hello.incarnation]
        if ahead := [hello.name for hello in waiting if hello.epoch > self._epoch]:
            return f"the members may have changed; see the log of {_join(ahead)}"
        if absent := self._others.difference(hellos, self._given_up):
            names = _join(absent.union(self._given_up), ",")
            return (
                f"no member of this cluster answers as {_join(absent)}; start every node on this "
                "release, with its earlier `limits`. To give up nodes that cannot start, restart "
                f"this one with `--upgrade-without {names}`"
            )
        return ""

    async def _survey(self) -> dict[str, Hello]:
        """Greet every known address at once, and return the handshakes of this cluster's nodes."""
        if self._tls is not None:
            self._tls.reload()
        seeds, self._callers = self._seeds | self._callers, set()
        hellos: dict[str, Hello] = {}
        address = self._config.addresses(self._me.name)[self._me.name]
        greeting = JOINING_HELLO._replace(version_min=UNRECORDED_PROTOCOL, address=address)

        async def visit(seed: str) -> None:
            with suppress(CannotStart, ConfigError):
                hello = await greet(seed, self._config, self._tls, greeting)
                if hello.name != self._me.name:
                    hellos[hello.name] = hello
                    self._seeds.add(seed)

        await asyncio.gather(*map(visit, seeds))
        return hellos

    def _answer(self, theirs: Hello | None) -> Hello:
        """Report to a starting node. Refuse anyone else, who would take this for a running node."""
        assert theirs is not None, "this link set never dials"
        # A node may have moved. The next greeting at its address shows whose that is.
        address = theirs.address
        if address and address[0] not in WILDCARDS and len(self._callers) < CALLERS_MAX:
            self._callers.add(format_address(*address))
        if theirs.role == "node" or theirs.name != JOINING:
            raise ProtocolViolation(self._describe_wait())
        config = self._config
        limits = astuple(config.founding_limits or config.limits)
        return Hello(
            "node",
            self._me.name,
            config.fingerprint(),
            durability=self._me.durability,
            epoch=self._epoch,
            founding_limits=limits if self._has_fixed_fingerprint else (),
            active_protocol=self._stored,
        )

    def _describe_wait(self) -> str:
        return (
            f"{self._me.name} has data of protocol {self._stored}, and serves once every node "
            "runs the new release; stop all nodes, and start each on that release"
        )


def _list_nodes(topology: Topology) -> set[NodeId]:
    """Return the members without the further workers, which start after their node's first."""
    return {member for member in topology.members if not index_of(member)}


def _join(names: Iterable[str], separator: str = ", ") -> str:
    return separator.join(sorted(names))
