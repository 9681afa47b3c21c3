"""`dynamo-node run --join`: fetch the topology of the cluster to join.

The id, Q and limits come from cluster.yml, and the members from any seed. The node then waits until
`dynamo member commit join` adds it, and copies the partitions that it gains.
"""

import asyncio
from dataclasses import replace

from dynamo.config import ClusterConfig, ConfigError, NodeConfig
from dynamo.errors import InvalidRequest, ProtocolViolation, WrongCluster
from dynamo.membership.topology import Topology
from dynamo.messages.membership import TOPOLOGY_REQUEST, TopologyResponse
from dynamo.messages.registry import parse
from dynamo.model.types import NodeId
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message, reason_of
from dynamo_node.runtime.directory import CannotStart

SEED_TIMEOUT_S = 5.0


def add_joining_node(
    config: ClusterConfig, name: str, address: str, data: str = ""
) -> ClusterConfig:
    """Add node `name` at HOST:PORT unless it is already configured. Raises ConfigError."""
    if any(node.name == name for node in config.nodes):
        return config
    if not address:
        raise ConfigError("nodes", f"{name} is not listed; pass --address HOST:PORT")
    host, port = parse_address(address)
    joining = NodeConfig(NodeId(name), port, address=host, data=data)
    return replace(config, nodes=(*config.nodes, joining))


def parse_address(text: str) -> tuple[str, int]:
    """Split HOST:PORT. Raises ConfigError."""
    host, _, port = text.rpartition(":")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 1 << 16:
        raise ConfigError("nodes", f"{text!r} must be HOST:PORT, such as 127.0.0.1:7404")
    return host.strip("[]"), int(port)


async def fetch_topology(seeds: str, config: ClusterConfig) -> Topology:
    """Return the topology from the first seed that responds. Raises CannotStart if none does."""
    failures = []
    for seed in seeds.split(","):
        try:
            return await _fetch_from_seed(seed.strip(), config)
        except CannotStart as failure:
            failures.append(str(failure))
    raise CannotStart("; ".join(failures))


async def _fetch_from_seed(seed: str, config: ClusterConfig) -> Topology:
    host, port = parse_address(seed)
    topology: asyncio.Future[Topology] = asyncio.get_running_loop().create_future()

    def on_messages(link: Link, messages: list[Message]) -> None:
        try:
            response = parse(messages[0])
            assert isinstance(response, TopologyResponse), "expected a TopologyResponse"
            if not topology.done():
                topology.set_result(Topology.decoded(response.topology))
        except (ProtocolViolation, InvalidRequest, AssertionError) as error:
            link.abort(str(error))

    def on_lost(link: Link, reason: str | None) -> None:
        if not topology.done():
            topology.set_exception(ConnectionError(reason or "connection closed"))

    # Send no fingerprint, so that a mismatch is detected here and gets a more useful error.
    hello = Hello("client", "a node that joins", b"")
    callbacks = Callbacks(lambda _: hello, lambda link, _: None, on_messages, on_lost)
    try:
        async with LinkSet(callbacks) as links, asyncio.timeout(SEED_TIMEOUT_S):
            link = await links.dial(host, port)
            theirs = link.their_hello
            if theirs is not None and theirs.cluster != config.fingerprint():
                raise WrongCluster(
                    f"its id is not {config.id}, or its Q or limits differ from cluster.yml; "
                    "compare with that cluster's cluster-id file and configuration"
                )
            link.send((TOPOLOGY_REQUEST, 0))
            return await topology
    except (OSError, ProtocolViolation) as error:
        topology.cancel()
        raise CannotStart(f"the cluster cannot be joined at {seed}: {reason_of(error)}") from error
