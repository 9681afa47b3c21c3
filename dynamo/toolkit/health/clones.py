"""Report the nodes of a clone, and moves that a clone could explain too.

See design/backups.md#clones-and-shared-locations.
"""

from collections.abc import Iterator

from dynamo.model.workers import node_of
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names


def check_clones(cluster: ClusterReport) -> Iterator[Finding]:
    """Find refused peers, and members that have changed hosts."""
    refusing: dict[str, set[str]] = {}
    moves: dict[str, str] = {}
    for name, host in cluster.of_workers.hosts():
        if host.refused_peer:
            refusing.setdefault(host.refused_peer, set()).add(node_of(name))
        moves |= {node_of(peer): hosts for peer, hosts in host.moved_peers.items()}
    for reason, names in refusing.items():
        problem, _, remedy = reason.partition("; ")
        yield Finding(
            "warning",
            f"A peer is refused by {format_names(sorted(names))}: {problem}",
            f"{remedy[:1].upper()}{remedy[1:]}.",
        )
    for name, hosts in sorted(moves.items()):
        yield Finding(
            "note",
            f"{name} has moved {hosts}",
            f"If you did not move it, a clone runs on a copy of its directory: stop that, and "
            f"start {name} itself.",
            name,
        )
