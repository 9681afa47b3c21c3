"""`dynamo-node run --join`: fetch the topology of the cluster to join.

The id and Q come from cluster.yml, and the members from any seed. The node then waits until
`dynamo member commit join` adds it, and copies the partitions that it gains.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from dynamo.config import ClusterConfig, ConfigError, NodeConfig
from dynamo.errors import InvalidRequest, ProtocolViolation, WrongCluster
from dynamo.limits import check_name
from dynamo.membership.topology import Topology
from dynamo.messages.membership import TOPOLOGY_REQUEST, TopologyResponse
from dynamo.messages.registry import parse
from dynamo.model.types import NodeId
from dynamo.util.addresses import format_address
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message, reason_of
from dynamo.wire.tls import Credentials
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.directory import CannotStart

SEED_TIMEOUT_S = 5.0
JOINING = "a node that joins"
"""The name in a starting node's handshake. A wire value: do not reword it."""
JOINING_HELLO = Hello("client", JOINING, b"", is_administrative=True)
"""It has no fingerprint, so that a mismatch is detected here and gets a more useful error."""


def add_joining_node(
    config: ClusterConfig, name: str, address: str, data: str = "", region: str = ""
) -> ClusterConfig:
    """Add node `name` at HOST:PORT unless it is already configured. Raises ConfigError."""
    if region:
        check_name("--region", region)
    if any(node.name == name for node in config.nodes):
        if region and (listed := config.node(name).region) not in ("", region):
            raise ConfigError("--region", f"{name} is listed in {listed}, not {region}; omit it")
        return config
    if not address:
        raise ConfigError("nodes", f"{name} is not listed; pass --address HOST:PORT")
    host, port = parse_address(address)
    if len(config.regions) > 1 and not region:
        raise ConfigError(
            "nodes", f"{name} is not listed; pass --region, such as {config.regions[0]}"
        )
    region = (region or config.regions[0]) if config.regions else ""  # all nodes have one, or none
    joining = NodeConfig(NodeId(name), port, address=host, data=data, region=region)
    return replace(config, nodes=(*config.nodes, joining))


def parse_address(text: str) -> tuple[str, int]:
    """Split HOST:PORT. Raises ConfigError."""
    host, _, port = text.rpartition(":")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 1 << 16:
        raise ConfigError("nodes", f"{text!r} must be HOST:PORT, such as 127.0.0.1:7404")
    return host.strip("[]"), int(port)


async def listen(links: LinkSet, me: NodeConfig, tls: NodeTls | None) -> None:
    """Listen on the node's native port. Raises CannotStart."""
    try:
        await links.listen(me.listens_at, me.ports()[0], tls.wrapper("native") if tls else None)
    except OSError as error:
        address = format_address(me.listens_at, me.ports()[0])
        raise CannotStart(
            f"{address} cannot be used for the native protocol: {_describe_error(error)}; "
            "free the port or configure another"
        ) from error


def _describe_error(error: OSError) -> str:
    """Return the OS error text; asyncio's version repeats the address."""
    return os.strerror(error.errno) if error.errno and error.errno > 0 else str(error.strerror)


async def fetch_topology(seeds: str, config: ClusterConfig, tls: NodeTls | None = None) -> Topology:
    """Return the topology from the first seed that responds. Raises CannotStart if none does."""
    failures = []
    for seed in map(str.strip, seeds.split(",")):
        try:
            response = await ask(seed, config, (TOPOLOGY_REQUEST, 0), TopologyResponse, tls)
            return Topology.decoded(response.topology)
        except CannotStart as failure:
            failures.append(str(failure))
        except InvalidRequest as error:
            failures.append(f"the cluster cannot be joined at {seed}: {error}")
    raise CannotStart("; ".join(failures))


async def greet(
    seed: str, config: ClusterConfig | None, tls: NodeTls | None, hello: Hello = JOINING_HELLO
) -> Hello:
    """Return the handshake of the node at HOST:PORT. Raises CannotStart.

    Without `config`, it may be of any cluster.
    """
    async with _connect(seed, config, tls, hello) as (link, _):
        assert link.their_hello is not None, "the link is open"
        return link.their_hello


async def ask[Response](
    seed: str,
    config: ClusterConfig,
    request: Message,
    expected: type[Response],
    tls: NodeTls | Credentials | None,
) -> Response:
    """Send one request to the node at HOST:PORT and return the response. Raises CannotStart."""
    async with _connect(seed, config, tls) as (link, received):
        link.send(request)
        raw = await received
        if isinstance(raw, str):
            raise ConnectionError(raw)
        response = parse(raw)
        if not isinstance(response, expected):
            raise ProtocolViolation(f"expected a {expected.__name__}, got {response!r:.300}")
        return response


@asynccontextmanager
async def _connect(
    seed: str,
    config: ClusterConfig | None,
    tls: NodeTls | Credentials | None,
    hello: Hello = JOINING_HELLO,
) -> AsyncIterator[tuple[Link, asyncio.Future[Message | str]]]:
    """Yield a client link and a future of its first message, or of the reason why it closed."""
    host, port = parse_address(seed)
    received: asyncio.Future[Message | str] = asyncio.get_running_loop().create_future()

    def receive(first: Message | str) -> None:
        if not received.done():
            received.set_result(first)

    callbacks = Callbacks(
        lambda _: hello,
        on_open=lambda link, _: None,
        on_messages=lambda link, messages: receive(messages[0]),
        on_lost=lambda link, reason: receive(reason or "connection closed"),
    )
    try:
        async with (
            LinkSet(callbacks, None, tls.credentials if isinstance(tls, NodeTls) else tls) as links,
            asyncio.timeout(SEED_TIMEOUT_S),
        ):
            link = await links.dial(host, port)
            theirs = link.their_hello
            if (
                theirs is not None
                and config
                and not config.is_same_cluster(theirs.cluster, theirs.founding_limits)
            ):
                raise WrongCluster(
                    f"its id is not {config.id}, or its partition count or limits differ from "
                    "cluster.yml; compare with that cluster's cluster-id file and configuration"
                )
            yield link, received
    except (OSError, ProtocolViolation) as error:
        raise CannotStart(f"the cluster cannot be joined at {seed}: {reason_of(error)}") from error
