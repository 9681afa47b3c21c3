"""Which members really run on one machine, whatever the ring says.

Members share a machine if they report the same kernel boot, which containers share too. For one
that reports none, its address decides. If every address is a loopback address, each one stands for
a machine, and a single one for a machine per node.

See design/security.md#predicted-losses.
"""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.ring.hosts import is_local_cluster, normalize_address
from dynamo.ring.ring import Member
from dynamo.toolkit.health.findings import ClusterReport


class Machine(NamedTuple):
    """Members on one machine, and the host and zone that they should all have in the ring."""

    host: str
    zone: str
    members: tuple[Member, ...]

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(member.node for member in self.members)


def is_loopback_only(cluster: ClusterReport) -> bool:
    """Return whether the cluster runs on the loopback addresses of one machine."""
    addresses = cluster.addresses.values()
    return bool(addresses) and all(is_local_cluster([address]) for address in addresses)


def find_unknown_machines(cluster: ClusterReport) -> list[Machine]:
    """Return the machines whose members have different hosts in the ring."""
    if is_local_cluster(cluster.addresses.values()):
        return []
    boots = {name: host.machine for name, host in cluster.hosts() if host.machine}
    if is_loopback_only(cluster):
        boots = {}
    addresses = {name: normalize_address(at) for name, at in cluster.addresses.items()}

    def identify(member: Member) -> tuple[str, str]:
        if member.node in boots:
            return "boot", boots[member.node]
        address = addresses.get(member.node, "")
        seen = {boot for name, boot in boots.items() if addresses.get(name) == address}
        if not address or len(seen) > 1:  # several machines behind one proxy
            return "node", member.node
        return ("boot", seen.pop()) if seen else ("address", address)

    groups: dict[tuple[str, str], list[Member]] = {}
    for member in cluster.members:
        groups.setdefault(identify(member), []).append(member)
    return [
        _label(group, cluster.members, addresses)
        for group in groups.values()
        if len({member.host for member in group}) > 1
    ]


def _label(group: list[Member], members: Sequence[Member], addresses: dict[str, str]) -> Machine:
    """Prefer a host that the operator chose, then the machine's address, then a node's name."""
    elsewhere = [member for member in members if member not in group]
    taken = {member.host for member in elsewhere}
    best = min(group, key=lambda each: (each.host == each.node, each.host in taken, each.host))
    used = {addresses.get(member.node, "") for member in group}
    taken |= {"", *(addresses.get(member.node, "") for member in elsewhere)}
    has_own_address = len(used) == 1 and used.isdisjoint(taken)
    host = used.pop() if best.host == best.node and has_own_address else best.host
    return Machine(host, best.zone, tuple(group))
