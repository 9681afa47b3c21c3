"""Which tables fail requests or give partial reads now, and what ends that.

A member that responds may still be missing from quorums. Each `Obstacle` mirrors a reason for which
a replica refuses requests, and the lifecycle test compares the result with what clients see.

A replica does not count towards a quorum while its node is down, cut off from the others or unable
to write. Three kinds of node count for only some requests:

- A node whose disk is full counts for reads, but not for writes.
- A node that is rebuilding its data still lacks some partitions. In those partitions, it counts
  neither for reads nor for any request to a strong table.
- A node with `durability: interval` acknowledges writes before it syncs them to disk. It does not
  count for strong tables.

Table and ring changes stop when a majority of the voters no longer remains, because too many are
down or have lost their disks.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Literal, NamedTuple

from dynamo.model.workers import group_by_node
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import name_tables
from dynamo.toolkit.health.losses import LossModel, list_user_tables

_RECONNECT = (
    "Restore the links between the running nodes: check firewalls, routes and certificates."
)


class Requests(NamedTuple):
    """One kind of request."""

    what: Literal["reads", "writes"]
    is_strong: bool
    is_strict: bool = False
    """Set only for the writes of an eventually consistent table without fallback nodes."""


READS = frozenset({Requests("reads", False), Requests("reads", True)})
STRICT_WRITES = Requests("writes", False, is_strict=True)
WRITES = frozenset({Requests("writes", False), Requests("writes", True), STRICT_WRITES})
STRONG = frozenset({Requests("reads", True), Requests("writes", True)})


class Obstacle(NamedTuple):
    """Members that count in no quorum of some requests."""

    members: Sequence[str]
    remedy: str
    stops: Collection[Requests] = READS | WRITES
    is_partial: bool = False
    """Whether they may still count in some partitions."""


class _Outage(NamedTuple):
    partitions: int
    is_estimate: bool
    remedies: tuple[str, ...]


def check_tables(cluster: ClusterReport, known: Sequence[Obstacle]) -> Iterator[Finding]:
    """Find the tables without a quorum, given a report by workers and the obstacles so far."""
    obstacles = [each for each in (*known, *_list_refusing(cluster)) if each.members]
    cuts = _list_cuts(cluster)
    if not (obstacles or cuts):
        return
    model = LossModel(cluster)
    outages = {kind: _find_outages(model, kind, obstacles, cuts) for kind in READS | WRITES}
    affected: dict[tuple[str, _Outage], list[str]] = {}
    for table in list_user_tables(cluster):
        reads = outages[Requests("reads", table.items.is_strong)].get(table.name)
        is_strict = not (table.items.is_strong or table.items.sloppy)
        writes = outages[Requests("writes", table.items.is_strong, is_strict)].get(table.name)
        failing = {"reads": reads, "writes": writes}
        for what, outage in ({"reads and writes": reads} if reads == writes else failing).items():
            if outage is not None:
                affected.setdefault((what, outage), []).append(table.name)
    for (what, outage), names in affected.items():
        yield Finding(
            "critical",
            f"No quorum for {what} in {'up to ' * outage.is_estimate}{outage.partitions} of "
            f"{cluster.rings.ring.partitions} partitions of {name_tables(names)}",
            " ".join(dict.fromkeys(outage.remedies)),
            tables=names,
        )
    causes = [each for each in obstacles if Requests("reads", False) in each.stops]
    yield from _check_partial_reads(cluster, model, causes)


def _check_partial_reads(
    cluster: ClusterReport, model: LossModel, causes: Sequence[Obstacle]
) -> Iterator[Finding]:
    """Find the reads that succeed only because a table's PR is below its R."""
    ownerless: dict[int, list[str]] = {}
    partial: dict[int, list[str]] = {}
    for tables, impact, _ in model.assess((), {at for each in causes for at in each.members}):
        if impact.ownerless:
            ownerless.setdefault(impact.ownerless, []).extend(tables)
        if impact.partial > impact.ownerless:
            partial.setdefault(impact.partial, []).extend(tables)
    bound = "up to " if any(each.is_partial for each in causes) else ""
    remedy = " ".join(dict.fromkeys(each.remedy for each in causes))

    def locate(count: int, names: list[str]) -> str:
        total = cluster.rings.ring.partitions
        return f"{bound}{count} of {total} partitions of {name_tables(sorted(names))}"

    for count, names in ownerless.items():
        problem = f"No owner answers in {locate(count, names)}: stored items read as missing"
        yield Finding("critical", problem, remedy, tables=sorted(names))
    for count, names in partial.items():
        problem = f"Fewer than R owners answer in {locate(count, names)}: reads may miss writes"
        yield Finding("warning", problem, remedy, tables=sorted(names))


def _list_refusing(cluster: ClusterReport) -> Iterator[Obstacle]:
    full = [name for name, status in cluster.statuses() if status.disk.full]
    yield Obstacle(
        full, f"Give {_name(full)} more disk space, or delete data or drop a table.", WRITES
    )
    unsynced = [name for name, host in cluster.hosts() if host.durability == "interval"]
    yield Obstacle(unsynced, f"Restart {_name(unsynced)} with `durability: fsync`.", STRONG)
    unsure = [name for name, status in cluster.statuses() if status.waits_for_epoch]
    remedy = f"Wait until other nodes have confirmed the ring to {_name(unsure)}."
    yield Obstacle(unsure, remedy, [STRICT_WRITES])
    missing = {name: status for name, status in cluster.statuses() if status.partitions_missing}
    unread = [
        at for at, each in missing.items() if each.partitions_merged < each.partitions_missing
    ]
    merged = [at for at, each in missing.items() if not (at in unread or each.waits_for_consent)]
    for members, stops in (unread, READS | STRONG), (merged, STRONG):
        remedy = f"Wait for the rebuild of {_name(members)}, and keep the other nodes running."
        yield Obstacle(members, remedy, stops, is_partial=True)


def _list_cuts(cluster: ClusterReport) -> set[frozenset[str]]:
    """Return the running members that each one cannot reach; nothing if one reaches them all."""
    running = dict(cluster.statuses())
    cuts = {
        frozenset(peer for peer in running if status.peers.get(peer) == "down")
        for status in running.values()
    }
    return cuts if all(cuts) else set()


def _find_outages(
    model: LossModel,
    kind: Requests,
    obstacles: Sequence[Obstacle],
    cuts: Collection[frozenset[str]],
) -> dict[str, _Outage]:
    """Clients read the replicas directly, but a write needs a coordinator with a quorum."""
    causes = [each for each in obstacles if kind in each.stops]
    absent = {member for each in causes for member in each.members}
    remedies, is_estimate = [each.remedy for each in causes], any(at.is_partial for at in causes)
    is_write = kind.what == "writes"
    linked = counts = model.count_unavailable([absent], is_write=is_write)
    if cuts and is_write:
        counts = model.count_unavailable([absent | cut for cut in cuts], is_write=is_write)
    return {
        name: _Outage(
            count, is_estimate, (*remedies, _RECONNECT) if count > linked[name] else (*remedies,)
        )
        for name, count in counts.items()
        if count
    }


def _name(members: Sequence[str]) -> str:
    return ", ".join(group_by_node(members))
