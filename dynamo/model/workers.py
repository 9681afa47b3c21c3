"""The names of a node's workers: the processes among which it divides its data.

Each worker is a member of the ring. The first has the node's name, and the others are `n1+1`,
`n1+2` and so on. No node's name may contain the separator, so a name alone tells its node.

See design/membership.md#workers.
"""

from collections.abc import Iterable

from dynamo.model.types import NodeId

SEPARATOR = "+"
WORKERS_MAX = 256


def name_worker(node: str, index: int) -> NodeId:
    """Return the name of a node's worker, counting from 0."""
    return NodeId(f"{node}{SEPARATOR}{index}" if index else node)


def node_of(member: str) -> NodeId:
    """Return the node that a member is a worker of."""
    return NodeId(member.partition(SEPARATOR)[0])


def index_of(member: str) -> int:
    """Return a member's number among the workers of its node; 0 for a malformed name."""
    number = member.partition(SEPARATOR)[2]
    return int(number) if number.isascii() and number.isdigit() and len(number) < 10 else 0


def has_workers(members: Iterable[str]) -> bool:
    """Return whether any node of these members has more than one worker."""
    return any(SEPARATOR in member for member in members)


def group_by_node[Name: str](members: Iterable[Name]) -> dict[NodeId, list[Name]]:
    """Return the members of each node, keeping their order."""
    groups: dict[NodeId, list[Name]] = {}
    for member in members:
        groups.setdefault(node_of(member), []).append(member)
    return groups


def count_nodes(members: Iterable[str]) -> int:
    """Return the number of distinct nodes among these members."""
    return len({node_of(member) for member in members})


def one_per_node[Name: str](members: Iterable[Name]) -> list[Name]:
    """Return the first listed member of each node."""
    return [workers[0] for workers in group_by_node(members).values()]
