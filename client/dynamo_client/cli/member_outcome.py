"""Whether a ring has what a membership command asked for."""

from math import isclose

from dynamo.membership.reconfiguration.plan import list_nodes
from dynamo.messages.admin.commands import (
    JoinNode,
    LeaveNode,
    ReplaceNode,
    SetHosts,
    SetMembers,
    SetWeight,
)
from dynamo.ring.ring import Ring


def is_applied(command: object, ring: Ring) -> bool:
    """A short form is applied even if the ring has further changes. Other commands always are."""
    members = {str(name): node.member for name, node in list_nodes(ring).items()}

    def has_weight(name: str, weight: float) -> bool:
        return name in members and isclose(members[name].weight, weight)

    def is_located(name: str, host: str, zone: str | None) -> bool:
        member = members.get(name)
        return member is not None and host in ("", member.host) and zone in (None, member.zone)

    match command:
        case JoinNode(node):
            return node.name in members
        case LeaveNode(name):
            return name not in members
        case ReplaceNode(dead, node):
            return dead not in members and node.name in members
        case SetWeight(name, weight):
            return has_weight(name, weight)
        case SetHosts(locations):
            return all(is_located(*location) for location in locations)
        case SetMembers(nodes):
            return len(nodes) == len(members) and all(
                has_weight(at.name, at.weight) and is_located(at.name, at.host, at.zone or None)
                for at, _, _ in nodes
            )
    return True
