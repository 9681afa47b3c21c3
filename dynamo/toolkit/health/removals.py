"""The commands with which a cluster does without its unreachable nodes, on the fewest hosts.

Invariant: each command is accepted after those before it, so the target always has N nodes that
hold data. A leaving or drained node is brought back only if the others are too few.

If they are still too few, the commands add nodes. Those need not be spare hosts: a change that was
under way may have removed a healthy node, which can join again.
"""

from collections.abc import Collection, Iterator, Sequence

from dynamo.model.placements import count_owners
from dynamo.ring.ring import Member, Ring
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.util.quantities import format_count

NEW_NODE = "NEW --address HOST:PORT"


def check_removals(cluster: ClusterReport) -> Iterator[Finding]:
    """Name the commands that remove the nodes that are down, unless each needs a successor."""
    workers = cluster.of_workers
    voteless = [name for name, status in workers.statuses() if status.waits_for_vote]
    if workers.blocks_changes([*workers.list_down(), *voteless]):
        return  # `check_quorums` says how to regain a majority.
    ring = cluster.rings.ring
    target = cluster.rings.both[-1]
    # Only a ring change within the regions can take a new target.
    must_cancel = target.slots != ring.slots or _is_resizing(cluster)
    if must_cancel and _is_recopying(cluster):
        return
    target = ring if must_cancel else target
    down = cluster.list_down()
    removed: list[str] = []
    commands = ["cancel"] if must_cancel else []
    for region, n in _list_sizes(target).items():
        members = [at for at in target.members if cluster.region_of(at.node) == region]
        reserves = [
            at for at in _list_reserves(cluster, target) if cluster.region_of(at.node) == region
        ]
        if steps := _list_steps(cluster, members, reserves, down, n):
            removed += [at.node for at in members if at.node in down]
            commands += steps
    if removed:
        leavers = [node for node in down if node not in target.names and node in ring.names]
        yield _describe_takeover(removed, [*_add_consent(cluster, commands, len(leavers))])


def _add_consent(cluster: ClusterReport, commands: Sequence[str], lost: int) -> Iterator[str]:
    """Add `--yes` once the dead nodes that leave, initially `lost`, may have every copy."""
    quorums = [table.w_least for table in cluster.tables if table.sloppy and not table.is_strong]
    for command in commands:
        removes = command.startswith(("commit leave", "commit replace"))
        lost += removes
        yield f"{command} --yes" if removes and any(w <= lost for w in quorums) else command


def _describe_takeover(removed: Sequence[str], commands: Sequence[str]) -> Finding:
    means = "without a spare host"
    steps = "run " + ", then ".join(f"`dynamo member {command}`" for command in commands)
    if added := sum(NEW_NODE in command for command in commands):
        means = f"with only {format_count(added, 'more host')}"
        steps = f"start {format_count(added, 'new or former node')} with `--join`, and {steps}"
    if any(command.endswith("--yes") for command in commands):
        steps += ". `--yes` gives up the writes that only they have"
    return Finding(
        "note",
        f"The other nodes can take over from {format_names(removed)}, {means}",
        f"Only if those hosts are gone for good, {steps}.",
    )


def _list_sizes(ring: Ring) -> dict[str, int]:
    """Return how many nodes must hold data in each region; without regions, under an empty name."""
    return {region.name: max(region.n_max, 1) for region in ring.regions} or {"": ring.n_max}


def _is_resizing(cluster: ClusterReport) -> bool:
    rings = cluster.of_workers.rings
    return rings.target == rings.ring


def _is_recopying(cluster: ClusterReport) -> bool:
    """The copying after an eviction cannot be cancelled."""
    return any(
        table.is_strong and 2 * table.w_least <= count_owners(table.sides[0])
        for table in cluster.tables
    )


def _list_reserves(cluster: ClusterReport, target: Ring) -> list[Member]:
    """Return the reachable nodes that would hold no data: drained ones, then leaving ones."""
    drained = [at for at in target.members if not at.weight]
    leavers = [at for at in cluster.rings.ring.members if at.node not in target.names]
    reachable = dict(cluster.statuses())
    return [at for at in (*drained, *leavers) if at.node in reachable]


def _list_steps(
    cluster: ClusterReport,
    members: Sequence[Member],
    reserves: Sequence[Member],
    down: Collection[str],
    n: int,
) -> list[str]:
    """Return the commands for one region; none if they would save no host."""
    dead = [at.node for at in sorted(members, key=lambda at: not at.weight) if at.node in down]
    missing = max(n - sum(at.weight > 0 and at.node not in down for at in members), 0)
    added = max(missing - len(reserves), 0)
    if missing > len(dead) or added in (len(dead), n):
        return []
    steps = []
    for reserve in reserves[:missing]:
        if reserve in members:
            steps.append(f"commit weight {reserve.node} 1")
            continue
        address = cluster.nodes[reserve.node].address
        weight = "" if reserve.weight else " --weight 1"
        steps.append(f"commit replace {dead.pop(0)} {reserve.node} --address {address}{weight}")
    for _ in range(added):
        steps.append(f"commit replace {dead.pop(0)} {NEW_NODE}")
    return steps + [f"commit leave {node}" for node in dead]
