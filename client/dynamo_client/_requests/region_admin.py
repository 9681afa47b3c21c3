"""The commands that name, add, remove and evict regions."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import NewNode, RegionCommand
from dynamo.ring.joint import Rings
from dynamo_client._cluster.router import Router
from dynamo_client._requests.admin import change_members

if TYPE_CHECKING:
    from dynamo.config import NodeConfig


async def change_regions(router: Router, command: RegionCommand, timeout_ms: float) -> str:
    """Submit a command and return the decision as text. Raises InvalidRequest, Unavailable."""
    response = await change_members(router, *encode_command(command), timeout_ms)
    if response.verdict == "refused":
        raise InvalidRequest(response.text)
    if response.verdict != "won":
        raise Failure(Code.NOT_SERVING, response.text, unknown=response.verdict == "open").error()
    return response.text


def describe_nodes(region: str, nodes: Iterable["NodeConfig"]) -> tuple[NewNode, ...]:
    """Return the nodes as `AddRegion` takes them. Raises InvalidRequest."""
    from dynamo.config import NodeConfig

    added: list[NewNode] = []
    for node in nodes:
        if not isinstance(node, NodeConfig):
            raise InvalidRequest(f"a node must be a NodeConfig, not {type(node).__name__}")
        if node.region not in ("", region):
            raise InvalidRequest(f"{node.name} is in {node.region}, not {region}; leave it out")
        added.append(
            NewNode(
                node.name, node.configured_host, node.zone, node.weight, node.address, node.port
            )
        )
    if not added:
        raise InvalidRequest(f"region {region} needs at least one node")
    return tuple(added)


def require_unreachable(region: str, rings: Rings, nodes: Mapping[str, Mapping[str, Any]]) -> None:
    """Raise InvalidRequest if this client or any other region still reaches a region.

    The node that receives an eviction knows only its own links.
    """
    inside = [n for n in rings.members if (found := rings.region_of(n)) and found.name == region]
    if len(inside) == len(rings.members):
        return  # the nodes explain that
    for name, status in nodes.items():
        if name in inside:
            witness, reached = "this client", [name] if status["state"] != "unreachable" else []
        else:
            witness, reached = name, [n for n in inside if status.get("peers", {}).get(n) == "up"]
        if reached:
            raise InvalidRequest(
                f"{region} is still reachable ({witness} reaches {', '.join(reached)}); use "
                "`dynamo region remove`, or stop its nodes first"
            )
