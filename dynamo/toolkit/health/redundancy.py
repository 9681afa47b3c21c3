"""Checks that the tables have as many independent replicas as the cluster can give them."""

import shlex
from collections.abc import Iterator, Sequence

from dynamo.config import TableConfig
from dynamo.model.placements import Placement, count_owners
from dynamo.model.system_tables import SHARED
from dynamo.ring.hosts import Location
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names, name_tables
from dynamo.toolkit.health.losses import (
    INDEXES,
    Domain,
    LossModel,
    UserTable,
    list_candidates,
    list_domains,
    list_user_tables,
)
from dynamo.toolkit.health.machines import Machine, find_unknown_machines, is_loopback_only
from dynamo.toolkit.health.ring_settings import check_ring_settings
from dynamo.toolkit.health.workers import check_partitions
from dynamo.util.quantities import format_count

N_RECOMMENDED = 3
"""The smallest N with which a majority survives the loss of one replica."""


def check_redundancy(cluster: ClusterReport) -> Iterator[Finding]:
    """Find tables with too few replicas, and replicas that share a machine or a zone."""
    tables, model = list_user_tables(cluster), LossModel(cluster)
    yield from _check_sizes(cluster, tables)
    yield from check_partitions(cluster)
    yield from check_ring_settings(cluster)
    unknown = find_unknown_machines(cluster)
    groups = {group for table in cluster.tables for group in table.quorum_groups}
    shared = [at for at in unknown if any(model.count_concentrated(at.nodes, n, 2) for n in groups)]
    if shared:
        yield _describe_shared(shared, unknown)
    domains = list_domains(cluster)
    for kind in ("zone",) if shared else ("host", "zone"):
        of_kind = [domain for domain in domains if domain.kind == kind]
        yield from _check_spread(cluster, tables, model, of_kind)


def _check_sizes(cluster: ClusterReport, tables: Sequence[UserTable]) -> Iterator[Finding]:
    holders = min(ring.holders for ring in cluster.rings.both)
    by_region = cluster.rings.ring.count_holders()

    def recommend_n(table: TableConfig) -> int:
        if table.is_global and len(table.regions) > 1:
            return table.n  # `check_regions` judges these
        return min(N_RECOMMENDED, holders, *(by_region.get(at, 0) for at, _ in table.regions))

    groups: dict[tuple[int, int, bool, bool], list[str]] = {}
    for name, items, _ in tables:
        if items.n < (wanted := recommend_n(items)) and name not in SHARED:
            key = items.n, wanted, items.is_strong, len(items.regions) > 1
            groups.setdefault(key, []).append(name)
    for (n, wanted, is_strong, is_shipped), names in sorted(groups.items()):
        settings = f"n={wanted}" if is_strong else f"n={wanted} r=2 w=2"
        command = f"`dynamo table alter {names[0] if len(names) == 1 else 'NAME'} {settings}`"
        yield Finding(
            "warning",
            f"N is {n} for {name_tables(names)}, although {holders} nodes hold data: "
            + ("one lost disk loses writes" if is_shipped and n == 1 else _describe_risk(n)),
            f"Run {command}{'' if len(names) == 1 else ' for each'}.",
        )
    low = [
        table for table in cluster.tables if table.name in SHARED and table.n < recommend_n(table)
    ]
    low += [
        rows
        for _, items, dependencies in tables
        if (rows := dependencies.get(INDEXES)) and rows.n < min(items.n, recommend_n(rows))
    ]
    if low:
        n, names = min(table.n for table in low), [table.name for table in low]
        dependent = [
            table.name
            for table in tables
            if not {part.name for part in table.dependencies.values()}.isdisjoint(names)
        ]
        users = name_tables(dependent) if dependent else "future transactional tables"
        yield Finding(
            "warning",
            f"N is {n} for {format_names(names)}, needed by {users}, although {holders} nodes "
            f"hold data: {_describe_risk(n)}",
            "The nodes raise this N automatically. Keep them all running; `dynamo transfers` "
            "shows the progress.",
        )


def _describe_risk(n: int) -> str:
    return "one lost disk destroys data" if n == 1 else "one stopped node leaves no majority"


def _describe_shared(shared: Sequence[Machine], unknown: Sequence[Machine]) -> Finding:
    locations = [
        Location(member.node, machine.host, None if member.zone == machine.zone else machine.zone)
        for machine in unknown
        for member in machine.members
        if (member.host, member.zone) != (machine.host, machine.zone)
    ]
    # A slash in a host would be read as the end of a zone.
    zones = {member.node: machine.zone for machine in unknown for member in machine.members}
    words = [str(at._replace(zone=zones[at.node]) if "/" in at.host else at) for at in locations]
    machines = [f"{machine.host} ({format_names(machine.nodes)})" for machine in shared]
    return Finding(
        "warning",
        "Several replicas of the same items share a machine, because the ring takes its nodes for "
        f"separate hosts: {format_names(machines)}",
        f"Run `dynamo member commit hosts {shlex.join(words)}` to spread the replicas over the "
        "machines while the cluster serves.",
    )


def _check_spread(
    cluster: ClusterReport, tables: Sequence[UserTable], model: LossModel, domains: list[Domain]
) -> Iterator[Finding]:
    """Find hosts or zones whose loss leaves no majority, because they hold several replicas."""
    holders = {member.node for member in cluster.rings.both[-1].members if member.weight > 0}
    domains = [domain for domain in domains if holders.intersection(domain.nodes)]
    whole = [domain for domain in domains if holders.issubset(domain.nodes)]
    if whole and whole[0].kind == "host" and len(holders) > 1 and not is_loopback_only(cluster):
        yield Finding(
            "note",
            f"All replicas are on the host {whole[0].name}, whose loss destroys every table",
            "For production, run the nodes on three hosts or more.",
        )
    regions = [holders.intersection(nodes) for nodes in cluster.regions.values()]
    whole += [at for at in domains if at.kind == "zone" and holders & {*at.nodes} in regions]
    domains = [domain for domain in domains if domain not in whole]
    crowded = {
        (n, domain.name)
        for n in {group for table in cluster.tables for group in table.quorum_groups}
        for domain in domains
        if model.count_concentrated(domain.nodes, n, max(2, (count_owners(n) + 1) // 2))
    }
    if not crowded:
        return
    kind, sizes = domains[0].kind, {n for n, _ in crowded}
    names = [
        name
        for name, items, dependencies in tables
        if any(sizes.intersection(part.quorum_groups) for part in (items, *dependencies.values()))
    ]
    # The placement that is shortest of domains decides the remedy.
    available, needed = min(
        ((_count_domains(cluster, domains, n), count_owners(n)) for n in sizes),
        key=lambda each: each[0] - each[1],
    )
    can_spread = available >= needed
    yield Finding(
        "warning" if kind == "host" or can_spread else "note",
        f"The loss of {kind} {format_names(sorted({name for _, name in crowded}), last='or')} "
        f"leaves no majority of the replicas of {name_tables(names)}",
        "Run `dynamo member commit hosts` to spread the replicas."
        if can_spread
        else f"Add nodes in other {kind}s: the data is in {format_count(available, kind)}, "
        f"and N={needed}.",
    )


def _count_domains(cluster: ClusterReport, domains: list[Domain], placement: Placement) -> int:
    nodes = set(list_candidates(cluster.rings.both[-1], placement))
    return sum(not nodes.isdisjoint(domain.nodes) for domain in domains)
