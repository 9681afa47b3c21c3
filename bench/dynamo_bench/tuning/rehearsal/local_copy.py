"""Runs the copy: the sweep's cluster of shaped nodes, with the placement of another cluster."""

import os
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from dynamo.config import Shaping
from dynamo.ring.ring import Ring
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.shaped import ShapedCluster, shaped_cluster
from dynamo_bench.harness.nodes import FORK
from dynamo_client import Database, connect

COPY_NODES_MAX = 16
"""Each is a process on this machine."""
PARTITIONS = 32
CONTROL = "control"
"""A table whose writes need any one node, so they are slow only if this machine is."""
CONFINED = "confined"
"""The proxy's endpoint for a client that reaches only some nodes."""
TIMEOUT_S, TIMEOUT_DELAYS = 3.0, 20
"""A request has this long, plus this many times the longest delay."""
START_TIMEOUT_MS = 60_000
TIMING = {
    "preset": "local",
    "request_timeout_ms": 3000,
    "handshake_timeout_ms": 20_000,
    "idle_timeout_ms": 20_000,
    "patience_ms_min": 5000,
    "patience_ms_max": 10_000,
    "suspicion_ms": 20_000,
}
"""A busy machine must not look like a failure. A killed node is noticed by its closed links."""


class Blueprint(NamedTuple):
    """What the copy takes from a cluster. All names are those of the original."""

    ring: Ring
    """With one member for each node."""
    delays_ms: Mapping[tuple[str, str], float] = {}
    """One way, by sender and receiver."""
    round_trips_ms: Mapping[str, float] = {}
    """From the client to each node."""
    down: Collection[str] = ()
    """The nodes that stay down throughout."""
    region: str = ""
    """The client's."""

    @property
    def timeout_s(self) -> float:
        longest_ms = max([0.0, *self.delays_ms.values(), *self.round_trips_ms.values()])
        return TIMEOUT_S + TIMEOUT_DELAYS * longest_ms / 1000

    def name_nodes(self) -> dict[str, str]:
        """Return each node's name in the copy."""
        return dict(zip(self.ring.names, node_names(len(self.ring.names)), strict=True))

    def find_region(self, node: str) -> str:
        return next((each.name for each in self.ring.regions if node in each.members), "")


class LocalCopy:
    """The running copy. Its methods take the names of the original nodes."""

    def __init__(self, blueprint: Blueprint, shaped: ShapedCluster) -> None:
        assert shaped.conditions is not None, "the copy runs behind the proxy"
        self.blueprint = blueprint
        self.names = blueprint.name_nodes()
        self.nodes = {node: shaped.nodes.by_name[name] for node, name in self.names.items()}
        self._group = shaped.nodes
        self._conditions = shaped.conditions

    def connect(self, nodes: Sequence[str], region: str) -> Database:
        """Return a client that starts from these nodes, and prefers this region."""
        regions = [each.name for each in self.blueprint.ring.regions]
        return connect(
            *(self._group.seed(self.names[node]) for node in nodes),
            timeout_ms=1000 * self.blueprint.timeout_s,
            connect_timeout_ms=START_TIMEOUT_MS,
            regions=sorted(regions, key=lambda each: each != region) or None,
        )

    @asynccontextmanager
    async def connect_confined(self, nodes: Sequence[str]) -> AsyncIterator[Database]:
        """Yield a client that reaches only these nodes. Open connections are not affected."""
        for node, name in self.names.items():
            self._conditions.link(CONFINED, name).cut = node not in nodes
        self._conditions.endpoints[f"python {os.getpid()}"] = CONFINED
        try:
            async with self.connect(nodes, self.blueprint.find_region(nodes[0])) as db:
                yield db
        finally:
            self._conditions.endpoints.clear()

    def hold(self, senders: Collection[str], receivers: Collection[str]) -> None:
        """Deliver nothing more from these nodes to those, until `discard_held`."""
        for sender in senders:
            for link in self._conditions.outbound(self.names[sender], self._rename(receivers)):
                link.held = True

    def discard_held(self, senders: Collection[str]) -> None:
        """Close the links of these nodes, without delivering what they have sent."""
        for sender in senders:
            for link in self._conditions.between(self.names[sender], self.names.values()):
                link.cut = True
        self._conditions.changed()
        for sender in senders:
            for link in self._conditions.between(self.names[sender], self.names.values()):
                link.clear()

    def _rename(self, nodes: Collection[str]) -> list[str]:
        return [self.names[node] for node in nodes]


@asynccontextmanager
async def start_copy(blueprint: Blueprint) -> AsyncIterator[LocalCopy]:
    """Run the copy on loopback. Leaving kills it and deletes its data. Raises CannotMeasure."""
    ring, names = blueprint.ring, blueprint.name_nodes()
    shapings = {
        name: Shaping(
            {names[to]: ms for (sender, to), ms in blueprint.delays_ms.items() if sender == node},
            clients_ms=blueprint.round_trips_ms.get(node, 0.0),
        )
        for node, name in names.items()
    }
    places = {
        names[each.node]: {"host": each.host, "zone": each.zone, "weight": each.weight}
        for each in ring.members
    }
    cluster = {"name": "rehearsal", "id": os.urandom(16).hex(), "partitions": PARTITIONS}
    with _hide_environment(), TemporaryDirectory(prefix="dynamo-rehearsal-") as directory:
        async with shaped_cluster(
            Path(directory),
            shapings,
            {CONTROL: _define_control(ring)},
            "fsync",
            TIMING,
            use_proxy=True,
            regions={name: blueprint.find_region(node) for node, name in names.items()},
            node_settings=places,
            sections={"cluster": cluster},
            program=FORK,
            endpoints=[CONFINED],
        ) as shaped:
            yield LocalCopy(blueprint, shaped)


def _define_control(ring: Ring) -> dict[str, Any]:
    """The first table's N decides how many owners the ring spreads over zones and hosts."""
    settings = {"id": 1, "r": 1, "w": 1, "pr": 0, "conflict_rule": "lww"}
    if not ring.regions:
        return settings | {"n": min(ring.n_max, ring.holders)}
    holders = {name: count for name, count in ring.count_holders().items() if count}
    return settings | {"regions": dict.fromkeys(holders, min(ring.n_max, *holders.values()))}


@contextmanager
def _hide_environment() -> Iterator[None]:
    """The variables describe the real cluster: its credentials, and nodes that a new one joins."""
    hidden = {name: os.environ.pop(name) for name in [*os.environ] if name.startswith("DYNAMO_")}
    try:
        yield
    finally:
        os.environ.update(hidden)
