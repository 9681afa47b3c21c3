"""The names and zones of the nodes of a local cluster."""

from string import ascii_lowercase

ZONES = 3


def node_names(nodes: int) -> list[str]:
    return [f"n{number}" for number in range(1, nodes + 1)]


def zone_of(name: str) -> str:
    """Assign zones round-robin by node number."""
    return f"z{(int(name.lstrip(ascii_lowercase)) - 1) % ZONES + 1}"
