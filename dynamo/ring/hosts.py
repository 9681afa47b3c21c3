"""The host of a new member that names none (design/membership.md#hosts).

Members with the same address and zone share a host. Any other member is a host of its own, named
after it. A cluster on a single loopback address has one machine only, and simulates one per node.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from dynamo.model.types import NodeId
from dynamo.ring.ring import Member

_ALIASES = {"localhost": "127.0.0.1", "::1": "127.0.0.1", "0.0.0.0": "", "::": ""}


class Location(NamedTuple):
    """Where a member runs. Without a zone, it keeps the one that it has."""

    node: NodeId
    host: str
    zone: str | None = None

    def __str__(self) -> str:
        return f"{self.node}={'' if self.zone is None else f'{self.zone}/'}{self.host}"


def normalize_address(address: str) -> str:
    """Return one spelling for each host name or IP address; empty for a wildcard."""
    address = address.lower().rstrip(".")
    return _ALIASES.get(address, address)


def is_local_cluster(addresses: Iterable[str]) -> bool:
    """Return whether all these addresses are the same loopback address."""
    distinct = set(map(normalize_address, addresses))
    return len(distinct) == 1 and distinct.pop().startswith("127.")


def assign_hosts(members: Sequence[Member], addresses: Mapping[NodeId, str]) -> list[Member]:
    """Give a host to each member whose `host` is empty. The order of `members` does not matter."""
    neighbors = _find_neighbors(members, addresses)

    def choose(member: Member) -> str:
        sharing = [other for other in neighbors[member.node] if other.zone == member.zone]
        if not sharing:
            return member.node
        if named := [other.host for other in sharing if other.host]:
            return min(named)
        host = normalize_address(addresses[member.node])
        claimants = [*neighbors[member.node], *(m for m in members if (m.host or m.node) == host)]
        is_in_one_zone = all(other.zone == member.zone for other in claimants)
        return host if is_in_one_zone else f"{host}@{member.zone}"

    return [member._replace(host=member.host or choose(member)) for member in members]


def place_joining(
    member: Member, members: Sequence[Member], addresses: Mapping[NodeId, str]
) -> Member:
    """Return a joining member with its host. Without a zone, it also takes that host's zone."""
    if member.host:
        return member
    others = [other for other in members if other.node != member.node]
    neighbors = _find_neighbors([*others, member], addresses)[member.node]
    if neighbors and not member.zone:
        member = member._replace(zone=min(other.zone for other in neighbors))
    return assign_hosts([*others, member], addresses)[-1]


def _find_neighbors(
    members: Sequence[Member], addresses: Mapping[NodeId, str]
) -> dict[NodeId, list[Member]]:
    """Return, for each member, the others with the same address."""
    located = {member: normalize_address(addresses.get(member.node, "")) for member in members}
    sharing: dict[str, list[Member]] = {}
    if not is_local_cluster(located.values()):
        for member, address in located.items():
            sharing.setdefault(address, []).append(member)
    return {
        member.node: [other for other in sharing.get(address, ()) if address and other != member]
        for member, address in located.items()
    }
