"""Checks of what the members can do together: membership, quorums and replication."""

from collections.abc import Iterator

from dynamo.model.workers import group_by_node, node_of
from dynamo.toolkit.health.clones import check_clones
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.leavers import find_held_hints
from dynamo.toolkit.health.outages import READS, STRONG, Obstacle, check_tables
from dynamo.toolkit.health.regions import list_states
from dynamo.toolkit.health.removals import NEW_NODE, check_removals
from dynamo.toolkit.health.workers import check_workers
from dynamo.util.quantities import format_bytes, format_count, format_elapsed

IN_SYNC_AGE_WARNING_MS = 600_000
IN_SYNC_AGE_WARNING_ROUNDS = 10
"""Anti-entropy is behind once both have passed."""
HINTS_WARNING_SHARE = 0.8


def check_nodes(cluster: ClusterReport) -> Iterator[Finding]:
    """Find members that are down, rebuilding, flapping or cut off from each other."""
    yield from check_workers(cluster)
    yield from check_clones(cluster)
    regions = list_states(cluster)  # `check_regions` reports what concerns a whole region
    away = {node for region in regions if region.state == "away" for node in region.nodes}
    cut_from = {node: region.cut_from for region in regions for node in region.nodes}
    for name, node in cluster.nodes.items():
        if name in away:
            continue
        if not node.is_reachable:
            yield _describe_unreachable(cluster, name)
        elif missing := node.status.partitions_missing:
            reads = "strong tables" if node.status.partitions_merged == missing else "reads"
            remedy = (
                "Keep the other owners running until it finishes. If it stays rebuilding, "
                "see the findings about quorums and disks."
            )
            if awaited := _list_awaited_sources(cluster.of_workers, name):
                remedy = (
                    f"Start {', '.join(group_by_node(awaited))}, which it must copy from. If that "
                    "is impossible, accept the loss of the writes that only they had. "
                    f"{_describe_forcing(cluster.of_workers, awaited)}"
                )
            yield Finding(
                "warning",
                f"{name} is rebuilding {missing} of its {node.status.partitions} partitions, "
                f"which do not count for {reads} meanwhile",
                remedy,
                name,
            )
    statuses = dict(cluster.statuses())
    for name, status in statuses.items():
        cut = [peer for peer in statuses if peer > name and status.peers.get(peer) == "down"]
        cut = [peer for peer in cut if cluster.region_of(peer) not in cut_from.get(name, ())]
        if cut:
            yield Finding(
                "warning",
                f"{name} has no link to {', '.join(cut)}, although all of them are running",
                "Check firewalls, routes and certificates between these hosts.",
                name,
            )
        views = [other.members[name] for other in statuses.values() if name in other.members]
        if any(view.state == "suspect" and view.answers for view in views):
            yield Finding(
                "warning",
                f"{name} responds to its peers only intermittently",
                "Look for CPU starvation, swapping or packet loss on its host.",
                name,
            )


def format_replacement(node: str) -> str:
    return f"`dynamo member commit replace {node} {NEW_NODE}`"


def _list_awaited_sources(cluster: ClusterReport, node: str) -> list[str]:
    """Return the stopped members without which a node's rebuild cannot end."""
    own = [status for name, status in cluster.statuses() if node_of(name) == node]
    return [
        at for at in cluster.list_down() if any(at in each.rebuild_cannot_reach for each in own)
    ]


def _describe_unreachable(cluster: ClusterReport, name: str) -> Finding:
    node = cluster.nodes[name]
    if linked := cluster.linked_to(name):
        return Finding(
            "warning",
            f"{name} does not respond at {node.address} ({node.reason}), "
            f"but is still linked to {', '.join(linked)}",
            "Check its load and free connections, and that this address is reachable from here.",
            name,
        )
    replacement = (
        f"If its host is gone for good, start a new or former node with `--join` and run "
        f"{format_replacement(name)}."
    )
    if name not in cluster.of_workers.rings.both[-1].names:
        replacement = "If its host is gone for good, let the ring change remove it."
    elif name in cluster.list_joining():
        return Finding(
            "warning",
            f"{name} at {node.address} is to join the ring, but does not respond ({node.reason})",
            f"Start {name} at that address with `--join`. {replacement}",
            name,
        )
    views = [status.members[name] for _, status in cluster.statuses() if name in status.members]
    state, step = "is down", f"Start {name}, or restart it if its process hangs"
    if any(view.state == "left" for view in views):
        state, step = "was stopped", f"Start {name}"
    return Finding(
        "warning",
        f"{name} at {node.address} {state} ({node.reason})",
        f"{step}; it catches up by itself. {replacement}",
        name,
    )


def check_quorums(cluster: ClusterReport) -> Iterator[Finding]:
    """Find tables that cannot be read or written with their default quorums."""
    cluster = cluster.of_workers
    stopped, stalled = cluster.list_down(), cluster.list_stalled()
    voteless = [name for name, status in cluster.statuses() if status.waits_for_vote]
    remedy = f"Wait until the others give {', '.join(group_by_node(voteless))} a vote again."
    if voteless and cluster.blocks_changes(voteless):
        nodes = [*group_by_node(voteless)]
        remedy = _describe_forcing(cluster, voteless)
        yield Finding(
            "critical",
            f"No majority of voters remains after the disk loss of {', '.join(nodes)}: "
            "ring and table changes fail",
            remedy,
        )
    owners = {member.node for member in cluster.rings.ring.members}
    abstaining = Obstacle([name for name in voteless if name in owners], remedy, STRONG)
    down = [*stopped, *stalled]
    steps = {"Start": stopped, "Repair the disk of": stalled}.items()
    remedy = " ".join(f"{step} {', '.join(group_by_node(at))}." for step, at in steps if at)
    if not cluster.regions:
        remedy += _describe_replacement(cluster, stopped, voteless)
    stuck = _list_deadlocked(cluster)
    deadlock = Obstacle(stuck, _describe_forcing(cluster, stuck), READS | STRONG, is_partial=True)
    if stuck:
        yield Finding(
            "critical",
            f"The rebuilds of {', '.join(group_by_node(stuck))} wait for each other: some writes "
            "may have been only on their lost disks",
            deadlock.remedy,
        )
    waiting = [name for name, status in cluster.statuses() if status.waits_for_consent]
    consent = Obstacle(waiting, _describe_forcing(cluster, waiting), STRONG, is_partial=True)
    bootstrapped = [name for name, status in cluster.statuses() if status.bootstrapped_again]
    if bootstrapped:
        yield Finding(
            "critical",
            f"New disks of {', '.join(group_by_node(bootstrapped))} were started with "
            "`--bootstrap`, but the cluster already existed: strong tables wait until you accept "
            "the loss of any writes that were only on the old disks",
            f"{consent.remedy} If the cluster never held data, that loses nothing.",
        )
    if reverted := [name for name in waiting if name not in bootstrapped]:
        yield Finding(
            "critical",
            f"The disks of {', '.join(group_by_node(reverted))} were reverted to snapshots: "
            "strong tables wait until you accept the loss of their later writes",
            consent.remedy,
        )
    yield from check_tables(cluster, [Obstacle(down, remedy), deadlock, consent, abstaining])
    if down and cluster.blocks_changes([*down, *voteless]):
        voters = cluster.list_voters()
        voting = set(voters).difference(down, voteless)
        up = f"{len(voting)} of {len(voters)} members with a vote are up"
        up += ", not enough in a majority of the regions" if cluster.regions else ""
        yield Finding("critical", f"Only {up}: ring and table changes fail", remedy)


def _list_deadlocked(cluster: ClusterReport) -> list[str]:
    """Return the rebuilding members that each need the other as a source."""
    awaited = {name: status.rebuild_waits_for for name, status in cluster.statuses()}
    return [name for name in awaited if any(name in awaited.get(at, ()) for at in awaited[name])]


def _describe_forcing(cluster: ClusterReport, members: list[str]) -> str:
    command = f"`dynamo member force {' '.join(group_by_node(members))}`"
    if kept := [at for at, each in cluster.vitals() if each.quarantined and at in members]:
        return (
            f"Stop {', '.join(group_by_node(kept))} and run `dynamo-node recover` there first: "
            "forcing earlier can lose writes that only a quarantined store has. "
            f"If the problem remains, run {command}."
        )
    return f"Run {command}."


def _describe_replacement(cluster: ClusterReport, stopped: list[str], voteless: list[str]) -> str:
    """Return the steps that remain if the stopped members cannot be started."""
    target = cluster.rings.target or cluster.rings.ring
    staying = [name for name in group_by_node(stopped) if name in target.names]
    steps = []
    if stopped and cluster.blocks_changes([*stopped, *voteless]):
        # Giving up a joining node would take it out of the change.
        owners = [name for name in (*stopped, *voteless) if name in cluster.rings.ring.names]
        steps.append(f"run `dynamo member force {' '.join(group_by_node(owners))}`")
    if staying:
        commands = ", ".join(map(format_replacement, staying))
        steps.append(f"start a new or former node for each with `--join` and run {commands}")
    return f" If their hosts are gone for good, {'; then '.join(steps)}." if steps else ""


def check_replication(cluster: ClusterReport) -> Iterator[Finding]:
    """Find ring changes, undelivered hints and stalled anti-entropy."""
    if (change := cluster.newest_status().change) is not None:
        reasons = sorted(change.waiting, key=change.waiting.__getitem__, reverse=True)
        yield Finding(
            "note",
            f"The ring is changing, with {change.ready} of {change.partitions} partitions ready: "
            f"{change.what}{''.join(f'; it waits: {reason}' for reason in reasons[:1])}",
            "`dynamo transfers` shows everything that it waits for.",
        )
        for blocker in change.blockers:
            remedy = "Start those nodes. If they are lost for good, run that command."
            yield Finding("warning", f"The ring change is {blocker}", remedy)
    workers = cluster.of_workers
    yield from find_held_hints(workers.rings, workers.tables, dict(workers.statuses()))
    yield from check_removals(cluster)
    for name, status in workers.statuses():
        if status.table_copy_paused or (status.transfers and status.transfers.paused):
            yield Finding(
                "warning",
                f"{name} has paused copying, to leave its remaining disk space to clients' writes",
                "Give it more space, delete data or drop a table. Or undo the change: run "
                "`dynamo member cancel`, or set the table's N back.",
                node_of(name),
            )
    for owner in (name for name, node in cluster.nodes.items() if not node.is_reachable):
        if hints := sum(status.hints.get(owner, 0) for _, status in cluster.statuses()):
            yield Finding(
                "note",
                f"Other nodes hold {format_count(hints, 'hint')} for {owner}",
                f"Hints are delivered automatically while {owner} is up.",
                owner,
            )
    all_reachable = all(node.is_reachable for node in cluster.nodes.values())
    for name, host in cluster.hosts():
        status = cluster.nodes[name].status
        if status.hints_bytes > HINTS_WARNING_SHARE * host.hints_limit_bytes:
            yield Finding(
                "warning",
                f"Hints on {name} take {format_bytes(status.hints_bytes)} of at most "
                f"{format_bytes(host.hints_limit_bytes)}; when full, it is no fallback node",
                "Start or replace the nodes that `dynamo hints` names, or raise `hints_bytes_max`.",
                name,
            )
        late_ms = max(
            IN_SYNC_AGE_WARNING_MS, IN_SYNC_AGE_WARNING_ROUNDS * host.exchange_interval_ms
        )
        if all_reachable and status.compared_age_ms > late_ms:
            yield Finding(
                "warning",
                f"Some partitions of {name} have not been compared with their other replicas for "
                f"{format_elapsed(status.compared_age_ms / 1000)}",
                "Run `dynamo repair`. If it cannot keep up, raise `background_share_min`.",
                name,
            )
