"""What the loss of each node, host, zone and region would do to each table.

A set of partitions is an integer with one bit for each, so the cost depends on the number of
distinct quorums and hardly on the number of tables or partitions.

A local table has one quorum in each of its regions. It is available while any of them is, because
clients fail over, and a write is at risk in the region that acknowledged it.

Fallback nodes count towards W, and towards the part of R that exceeds the table's PR. Hints are
left out, because they cover only the items that were written during the outage.

A transactional table gets the worst result of its internal tables. That can overstate the damage,
because it uses only some partitions of the shared tables. But listing tables, and transactions
across tables, need all of them.

See design/security.md#predicted-losses.
"""

from collections.abc import Collection, Mapping
from functools import lru_cache, reduce
from itertools import product
from operator import and_, or_
from typing import Literal, NamedTuple

from dynamo.config import TableConfig
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.placements import Placement, count_in, intersect, restrict
from dynamo.model.system_tables import HEADS_PREFIX, INDEX_PREFIX, ITEMS_PREFIX, LOG_PREFIX, SHARED
from dynamo.model.types import PartitionId
from dynamo.model.workers import count_nodes, group_by_node, node_of
from dynamo.ring.joint import PENDING
from dynamo.ring.quorums import count_needed
from dynamo.ring.ring import Ring
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.machines import find_unknown_machines, is_loopback_only

INDEXES = "indexes"
"""In `TableImpact.through`: the table's own index rows."""


class Domain(NamedTuple):
    """Members that can fail together."""

    kind: Literal["node", "host", "zone", "region"]
    name: str
    nodes: tuple[str, ...]


class Impact(NamedTuple):
    """Numbers of partitions of one table."""

    unreadable: int = 0
    unwritable: int = 0
    at_risk: int = 0
    """An acknowledged write may have been on the lost disks only."""
    destroyed: int = 0
    """Every replica is lost."""
    one_copy: int = 0
    """An acknowledged write may be left with one copy, because a survivor has not caught up."""
    partial: int = 0
    """Reads succeed with fewer than R owners, so they may miss writes."""
    ownerless: int = 0
    """Reads succeed without any owner, so stored items read as missing. Part of `partial`."""


class TableImpact(NamedTuple):
    """The tables that a loss affects in the same way."""

    tables: tuple[str, ...]
    impact: Impact
    """The worst among each table and what it depends on."""
    through: tuple[str, ...]
    """The dependencies that fare worse than the table's own items."""


class Loss(NamedTuple):
    """The result of losing one domain. Tables that are not listed are unaffected."""

    domain: Domain
    impacts: tuple[TableImpact, ...]
    blocks_changes: bool
    """Whether no majority of voters remains for table and member changes."""


class UserTable(NamedTuple):
    """A table under the name that its users know, and the tables of the store behind it."""

    name: str
    items: TableConfig
    dependencies: Mapping[str, TableConfig]
    """By the name of a shared or log table, or `INDEXES`."""

    @property
    def parts(self) -> tuple[TableConfig, ...]:
        return self.items, *self.dependencies.values()


class _PartialQuorum(NamedTuple):
    """What a read needs if too few owners are left for R."""

    nodes: int
    owners: int


class _Quorums(NamedTuple):
    groups: tuple[Placement, ...]
    """The sets of owners that serve requests on their own."""
    established: Placement
    """The owners that are sure to have the data, even during a change."""
    r: int
    w: int
    w_least: int
    uses_fallbacks: bool
    partial: _PartialQuorum | None
    """None unless PR is below R."""
    behind: tuple[tuple[str, int], ...]
    """Members, each with the partitions in which it may lack writes."""


def list_user_tables(cluster: ClusterReport) -> list[UserTable]:
    """Return the tables by name. Index and shared tables appear only if nothing depends on them."""
    stored = {table.name: table for table in cluster.tables}
    shared = {name: stored[name] for name in SHARED if name in stored}
    found: dict[str, UserTable] = {}
    for table in cluster.tables:
        if table.name.startswith(ITEMS_PREFIX) and table.is_strong:
            short = table.name.removeprefix(ITEMS_PREFIX)
            rows = stored.get(INDEX_PREFIX + short)
            name = table.name if short in stored else cluster.long_names.get(short, short)
            logs = {
                at: stored[at] for at in (LOG_PREFIX + short, HEADS_PREFIX + short) if at in stored
            }
            needed = ({INDEXES: rows} if rows else {}) | shared | logs
            found[table.name] = UserTable(name, table, needed)
    used = {each.name for table in found.values() for each in table.dependencies.values()}
    plain = [UserTable(name, stored[name], {}) for name in stored.keys() - used - found.keys()]
    return sorted([*found.values(), *plain], key=lambda table: table.name)


def list_domains(cluster: ClusterReport) -> list[Domain]:
    """Return every node, host, zone and region. Machines are hosts, even if the ring lacks them."""
    hosts: dict[str, tuple[str, ...]] = {}
    zones: dict[str, tuple[str, ...]] = {}
    for member in cluster.members:
        hosts[member.host] = (*hosts.get(member.host, ()), member.node)
        region = cluster.region_of(member.node)
        zone = f"{region}/{member.zone}" if region and member.zone else member.zone
        zones[zone] = (*zones.get(zone, ()), member.node)
    machines = [Domain("host", each.host, each.nodes) for each in find_unknown_machines(cluster)]
    machines += [
        Domain("host", name, nodes)
        for name, nodes in hosts.items()
        if not any(set(nodes) <= set(machine.nodes) for machine in machines)
    ]
    everyone = tuple(member.node for member in cluster.members)
    if is_loopback_only(cluster) and len(machines) > 1:
        machines.append(Domain("host", "localhost", everyone))
    return [
        *(Domain("node", name, (name,)) for name in everyone),
        *sorted(machines),
        *sorted(Domain("zone", name, nodes) for name, nodes in zones.items() if name),
        *(Domain("region", name, nodes) for name, nodes in cluster.regions.items()),
    ]


def predict_losses(cluster: ClusterReport) -> list[Loss]:
    """Assess each domain, in addition to the members that are down, rebuilding or sick now."""
    workers = cluster.of_workers
    model, impaired = LossModel(workers), workers.list_impaired()
    down = [*workers.list_down(), *workers.find_sick()]
    by_node = group_by_node(workers.rings.members)

    def assess(domain: Domain) -> Loss:
        lost = [worker for node in domain.nodes for worker in by_node[node_of(node)]]
        return Loss(domain, model.assess(lost, impaired), workers.blocks_changes({*lost, *down}))

    return [*map(assess, list_domains(cluster))]


class LossModel:
    """The placement and the tables of one cluster, prepared for many assessments."""

    def __init__(
        self, cluster: ClusterReport, region: str = "", *, counts_fallbacks: bool = True
    ) -> None:
        """With `region`, consider only the local tables that it serves, and no failover.

        Without `counts_fallbacks`, every table needs its quorums among its owners.
        """
        self._counts_fallbacks = counts_fallbacks
        self._rings = cluster.rings.both
        change = cluster.newest_status().change
        self._is_pending = change is not None and change.what.startswith(PENDING)
        self._owners: dict[tuple[int, Placement], _Ownership] = {}
        self._tables: dict[tuple[tuple[str, _Quorums], ...], list[str]] = {}
        slot = dict(cluster.rings.ring.slots).get(region)
        unconfirmed = cluster.find_unconfirmed()
        for table in list_user_tables(cluster):
            parts = {"": table.items, **table.dependencies}
            key = tuple(
                (name, _read_quorums(part, unconfirmed.get(part.name, {})))
                for name, part in parts.items()
            )
            if region:
                quorums = key[0][1]
                own = tuple(at for at in quorums.groups if slot is not None and count_in(at, slot))
                if table.items.is_global or not own:
                    continue
                key = (("", quorums._replace(groups=own)),)
            self._tables.setdefault(key, []).append(table.name)

    def assess(self, lost: Collection[str], down: Collection[str] = ()) -> tuple[TableImpact, ...]:
        """Return the impacts, worst first, if `lost` lose their disks while `down` are stopped."""
        distinct = {quorums for parts in self._tables for _, quorums in parts}
        impacts = {each: self._measure(each, {*lost}, {*lost, *down}) for each in distinct}
        groups: dict[tuple[Impact, tuple[str, ...]], list[str]] = {}
        for parts, names in self._tables.items():
            own, each = impacts[parts[0][1]], {name: impacts[quorums] for name, quorums in parts}
            worst = Impact(*map(max, zip(*each.values(), strict=True)))
            through = tuple(
                name for name in each if Impact(*map(max, each[name], own, strict=False)) != own
            )
            if any(worst):
                groups.setdefault((worst, through), []).extend(names)
        found = [TableImpact(tuple(sorted(names)), *key) for key, names in groups.items()]
        return tuple(sorted(found, key=_rank_severity, reverse=True))

    def count_unavailable(
        self, absences: Collection[set[str]], *, is_write: bool
    ) -> dict[str, int]:
        """Count each table's partitions that lack a quorum whichever of these sets is absent."""
        counts = {}
        for quorums in {quorums for parts in self._tables for _, quorums in parts}:
            pairs = product(quorums.groups, absences)
            masks = (self._find_unavailable(quorums, *pair)[is_write] for pair in pairs)
            counts[quorums] = reduce(and_, masks, (1 << self._rings[0].partitions) - 1).bit_count()
        return {
            name: max(counts[quorums] for _, quorums in parts)
            for parts, names in self._tables.items()
            for name in names
        }

    def count_concentrated(self, nodes: Collection[str], n: Placement, replicas: int) -> int:
        """Count the partitions with at least `replicas` of their N on `nodes`, after any change."""
        return _select(self._find_owners(-1, n), nodes, replicas).bit_count()

    def _measure(self, quorums: _Quorums, lost: set[str], absent: set[str]) -> Impact:
        unreadable = unwritable = (1 << self._rings[0].partitions) - 1
        # Until a change ends, only the old owners and the smaller N are sure to have the data.
        everywhere = self._find_owners(0, quorums.established)
        at_risk = destroyed = _select(everywhere, lost, everywhere.n)
        partial = ownerless = 0
        for group in quorums.groups:
            reads, writes = self._find_unavailable(quorums, group, absent)
            unreadable, unwritable = unreadable & reads, unwritable & writes
            if quorums.partial:
                partial |= self._find_short(group, absent, quorums.r) & ~reads
                ownerless |= self._find_short(group, absent, 1) & ~reads
            owners = self._find_owners(0, intersect(group, quorums.established) or group)
            at_risk |= _select(owners, lost, min(quorums.w_least, owners.n))
        one_copy = _find_single_copies(everywhere, quorums, lost, absent) & ~at_risk
        masks = unreadable, unwritable, at_risk, destroyed, one_copy, partial, ownerless
        return Impact(*(each.bit_count() for each in masks))

    def _find_unavailable(
        self, quorums: _Quorums, group: Placement, absent: set[str]
    ) -> tuple[int, int]:
        """Return the partitions in which one group of owners has no read and no write quorum."""
        unreadable = self._find_short(group, absent, quorums.r)
        if not (quorums.uses_fallbacks and self._counts_fallbacks):
            return unreadable, self._find_short(group, absent, quorums.w)
        members = {node for ring in self._rings for node in list_candidates(ring, group)}
        nodes_left = count_nodes(members - absent)
        if quorums.partial and nodes_left >= quorums.partial.nodes:
            unreadable = self._find_short(group, absent, quorums.partial.owners)
        unwritable = self._find_owners(0, group).everything if nodes_left < quorums.w else 0
        return unreadable, unwritable

    def _find_short(self, group: Placement, absent: set[str], needed: int) -> int:
        """Return the partitions with fewer than `needed` owners left in a ring that is in use."""
        short = 0
        for index in range(1 if self._is_pending else len(self._rings)):
            owners = self._find_owners(index, group)
            short |= _select(owners, absent, owners.n - needed + 1)
        return short

    def _find_owners(self, ring: int, placement: Placement) -> _Ownership:
        if (ring, placement) not in self._owners:  # hashing a ring takes as long as Q is large
            self._owners[ring, placement] = _index_owners(self._rings[ring], placement)
        return self._owners[ring, placement]


def list_candidates(ring: Ring, placement: Placement) -> list[str]:
    """Return the members that may be owners or fallback nodes for a placement."""
    if not ring.regions:
        return [member.node for member in ring.members]
    return [node for at in ring.regions if count_in(placement, at.slot) for node in at.members]


class _Ownership(NamedTuple):
    everything: int
    n: int
    owned: Mapping[str, int]
    """The partitions of which each node is one of the `n` owners."""


def _read_quorums(table: TableConfig, behind: Mapping[str, int]) -> _Quorums:
    groups = table.quorum_groups
    if isinstance(table, RegionalTable) and not table.is_global:
        groups = tuple(restrict(table.placement, slot) for slot in sorted(table.serving_slots))
    established = intersect(*table.sides) or table.sides[0]
    r, w = count_needed(table, table.r), count_needed(table, table.w)
    partial = None
    if table.allows_partial_reads:
        partial = _PartialQuorum(table.r, count_needed(table, table.pr) if table.pr else 0)
    lagging = tuple(behind.items())
    return _Quorums(
        groups, established, r, w, table.w_least, table.uses_fallbacks, partial, lagging
    )


def _rank_severity(each: TableImpact) -> tuple[int, ...]:
    impact = each.impact
    return impact.destroyed, impact.at_risk, impact.unwritable, impact.unreadable, impact.ownerless


def _find_single_copies(
    owners: _Ownership, quorums: _Quorums, lost: set[str], absent: set[str]
) -> int:
    """Return the partitions in which a survivor is behind, and at most one is sure to be whole."""
    behind = {
        node: mask & owners.owned.get(node, 0)
        for node, mask in quorums.behind
        if node not in absent
    }
    if not behind:
        return 0
    doubtful = behind | {node: owners.owned.get(node, 0) for node in absent}
    return (
        reduce(or_, behind.values())
        & _select(owners, lost, max(quorums.w_least - 1, 1))
        & _select(owners._replace(owned=doubtful), doubtful, owners.n - 1)
    )


@lru_cache(maxsize=32)
def _index_owners(ring: Ring, placement: Placement) -> _Ownership:
    lists = [ring.preference_list(PartitionId(at), placement) for at in range(ring.partitions)]
    owned: dict[str, int] = {}
    for partition, owners in enumerate(lists):
        for node in owners:
            owned[node] = owned.get(node, 0) | 1 << partition
    return _Ownership((1 << ring.partitions) - 1, len(lists[0]), owned)


def _select(ownership: _Ownership, nodes: Collection[str], count: int) -> int:
    """Return the partitions in which at least `count` of the owners are among `nodes`."""
    at_least = [ownership.everything] + [0] * max(count, 0)
    for node in nodes:
        for k in range(count, 0, -1):
            at_least[k] |= at_least[k - 1] & ownership.owned.get(node, 0)
    return at_least[-1]
