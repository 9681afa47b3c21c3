"""The input and the result of a diagnosis."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Literal, NamedTuple, TypeAlias

from dynamo.config import TableConfig
from dynamo.model.majorities import is_majority
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of, one_per_node
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Member
from dynamo.toolkit.health.reports import (
    Backlogs,
    CopyGroup,
    HostFacts,
    NodeReport,
    NodeStatus,
    Vitals,
)

Severity: TypeAlias = Literal["critical", "warning", "note"]
"""`critical`: requests fail or soon will. `warning`: needs attention. `note`: needs no action."""


class Finding(NamedTuple):
    """A problem and what to do about it. Commands and settings are in backticks."""

    severity: Severity
    problem: str
    remedy: str
    node: str | None = None
    tables: Sequence[str] = ()
    """All the tables whose requests fail because of it, by the names that their users know."""


class ClusterReport(NamedTuple):
    """The reports of all members, with the ring and tables."""

    rings: Rings
    tables: Sequence[TableConfig]
    nodes: Mapping[str, NodeReport]
    addresses: Mapping[str, str] = MappingProxyType({})
    """Each member's advertised host name or IP address."""
    voters: Sequence[str] = ()
    """The members that decide table and member changes; if empty, those of the ring."""
    long_names: Mapping[str, str] = MappingProxyType({})
    """The names of transactional tables by their shortened form (dynamo.model.system_tables)."""
    direct_roles: Sequence[str] | None = ()
    """The roles with grants on internal tables; None if the caller could not list roles."""
    workers: ClusterReport | None = None
    """The report with an entry for each worker, if this one merges them into nodes."""
    recovery_tables: Mapping[str, Collection[str]] | None = MappingProxyType({})
    """The regions of each DynamoDB table with point-in-time recovery; None if that is unknown."""

    @property
    def of_workers(self) -> ClusterReport:
        """The report by which to judge quorums, because a worker can be down on its own."""
        return self.workers or self

    def count_workers(self, node: str) -> tuple[int, int]:
        """Return how many of a node's workers respond, and how many it has."""
        own = [each for name, each in self.of_workers.nodes.items() if node_of(name) == node]
        return sum(each.is_reachable for each in own), len(own)

    @property
    def members(self) -> list[Member]:
        """The members of both rings, with the host and zone that they have after any change."""
        return [*{each.node: each for ring in self.rings.both for each in ring.members}.values()]

    @property
    def regions(self) -> dict[str, tuple[str, ...]]:
        """Each region's members in both rings, oldest region first."""
        found: dict[str, tuple[str, ...]] = {}
        for region in (region for ring in self.rings.both for region in ring.regions):
            found[region.name] = tuple(sorted({*found.get(region.name, ()), *region.members}))
        return found

    def region_of(self, member: str) -> str:
        """Return the name of a member's region; empty without regions."""
        region = self.rings.region_of(NodeId(member))
        return region.name if region else ""

    def list_down(self) -> list[str]:
        """Return the members that neither respond nor are linked to one that does."""
        nodes = self.nodes.items()
        return [name for name, node in nodes if not (node.is_reachable or self.linked_to(name))]

    def list_joining(self) -> list[str]:
        """Return the nodes that the change under way adds."""
        old = {node_of(member.node) for member in self.rings.ring.members}
        return [name for name in self.nodes if name == node_of(name) and name not in old]

    def list_impaired(self) -> list[str]:
        """Return the members that no quorum should depend on: down, rebuilding or sick."""
        rebuilding = [name for name, status in self.statuses() if status.partitions_missing]
        return sorted({*self.list_down(), *rebuilding, *self.find_sick()})

    def list_stalled(self) -> list[str]:
        """Return the members that respond, but whose disk completes no write."""
        return [name for name, vitals in self.vitals() if not vitals.can_write]

    def find_sick(self) -> dict[str, str]:
        """Return the members that respond but only half work, each with its worst symptom."""
        sick, lossy, statuses = {}, self.list_lossy(), dict(self.statuses())
        linked = {
            name
            for name, status in statuses.items()
            for peer, state in status.peers.items()
            if state == "up" and node_of(peer) != node_of(name)
        }
        for name, status in statuses.items():
            vitals = self.nodes[name].vitals or Vitals()
            symptoms = {
                "hung disk": vitals.is_disk_hung,
                "failing disk": bool(vitals.disk_error),
                "full disk": status.disk.full,
                "cut off": bool(linked) and name not in linked,
                "slow disk": vitals.is_disk_slow,
                "stuttering": vitals.is_stuttering,
                "packet loss": node_of(name) in lossy,
            }
            if any(symptoms.values()):
                sick[name] = next(symptom for symptom, applies in symptoms.items() if applies)
        return sick

    def list_copy_groups(self) -> Iterator[tuple[str, CopyGroup]]:
        """Yield the groups of tables of each member that reports them."""
        for name, status in self.statuses():
            yield from ((name, group) for group in status.copies)

    def find_unconfirmed(self, ignored: Collection[str] = ()) -> dict[str, dict[str, int]]:
        """Return, by stored table and member, one bit for each partition that may lack writes.

        Only co-owners that respond and are not rebuilding can be compared with, and so count.
        """
        complete = {name for name, status in self.statuses() if not status.partitions_missing}
        found: dict[str, dict[str, int]] = {}
        for name, group in self.list_copy_groups():
            peers = complete.intersection(group.unconfirmed).difference(ignored)
            if partitions := {each for peer in peers for each in group.unconfirmed[peer]}:
                mask = sum(1 << each for each in partitions)
                for table in group.tables:
                    found.setdefault(table, {})[name] = mask
        return found

    def find_lossy_links(self) -> dict[tuple[str, str], float]:
        """Return the share of packets lost between pairs of nodes, in the worse direction."""
        lossy: dict[tuple[str, str], float] = {}
        for name, vitals in self.vitals():
            for peer, share in vitals.list_lossy_links():
                pair = min(node_of(name), peer), max(node_of(name), peer)
                lossy[pair] = max(lossy.get(pair, 0.0), share)
        return lossy

    def list_lossy(self) -> list[str]:
        """Return the nodes with lossy links to several others, and to most of those running."""
        running = {node_of(name) for name, _ in self.statuses()}
        counts = Counter(node for pair in self.find_lossy_links() for node in pair)
        return sorted(at for at in running if counts[at] > max(1, (len(running) - 1) / 2))

    def list_voters(self) -> Sequence[str]:
        """Return the voters that decide: one of each node."""
        return one_per_node(self.voters or [member.node for member in self.rings.ring.members])

    def blocks_changes(self, absent: Collection[str]) -> bool:
        """Return whether the voters cannot decide an epoch without these members."""
        voters = self.list_voters()
        groups = [[at for at in voters if at in nodes] for nodes in self.regions.values()]
        return not is_majority([*filter(None, groups)] or [voters], {*voters}.difference(absent))

    def statuses(self) -> Iterator[tuple[str, NodeStatus]]:
        """Yield the status of each reachable member."""
        for name, node in self.nodes.items():
            if node.is_reachable:
                yield name, node.status

    def hosts(self) -> Iterator[tuple[str, HostFacts]]:
        """Yield the facts of each member that reported them."""
        for name, node in self.nodes.items():
            if node.host is not None:
                yield name, node.host

    def vitals(self) -> Iterator[tuple[str, Vitals]]:
        """Yield the measurements of each member that reported them."""
        for name, node in self.nodes.items():
            if node.vitals is not None:
                yield name, node.vitals

    def backlogs(self) -> Iterator[tuple[str, Backlogs]]:
        """Yield the backlogs of each member that reported them."""
        for name, node in self.nodes.items():
            if node.diagnostics.backlogs is not None:
                yield name, node.diagnostics.backlogs

    def linked_to(self, member: str) -> list[str]:
        """Return the reachable members that have a link to `member`."""
        return [name for name, status in self.statuses() if status.peers.get(member) == "up"]

    def newest_status(self) -> NodeStatus:
        """Return the status of the member that knows the newest ring epoch."""
        statuses = [node.status for node in self.nodes.values()]
        return max(statuses, key=lambda status: status.ring_epoch, default=NodeStatus())
