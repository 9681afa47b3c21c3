"""The owners and quorums of partitions, also while they move.

    old   n1 n2 n3          owners = old | new = n1 n3 n2 n4
    new   n1    n3 n4       a joint quorum has R or W of each (`dynamo.ring.quorums`)

During a change, nodes use old, joint or new quorums. Old and new are never in use at the same time
(`dynamo.membership.reconfiguration.change`), and a joint quorum overlaps either.
"""

from collections.abc import Collection

from dynamo.model.placements import Placement
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import count_nodes, has_workers
from dynamo.ring.quorums import OwnerQuorum, Side, count_needed
from dynamo.ring.ring import Region, Ring
from dynamo.ring.workers import spread_fallbacks

PENDING = "pending: "
"""Starts the description of a pending epoch. Released clients could not read a topology with a new
field. A stored value: do not reword it."""


def joint_owners(old: tuple[NodeId, ...], new: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
    """Combine two preference lists: staying owners first, then leaving, then joining."""
    both = [node for node in old if node in new]
    rest = [node for node in (*old, *new) if node not in both]
    return (*both, *rest) if rest else old


def must_copy(
    node: NodeId, old: Collection[NodeId], new: Collection[NodeId], is_recopy: bool = False
) -> bool:
    """Return whether a node must copy a partition before its `new` owners take over.

    If their number changes, all of them must. Otherwise, going from five owners to three, the two
    that missed a write could stay and form a majority. The same holds if `is_recopy`: after an
    eviction, a minority of the old owners may have a write.
    """
    return node in new and (is_recopy or node not in old or len(old) != len(new))


def leaving(ring: Ring, target: Ring | None) -> tuple[NodeId, ...]:
    """Return the members that `target` removes."""
    if target is None:
        return ()
    staying = {member.node for member in target.members}
    return tuple(member.node for member in ring.members if member.node not in staying)


def is_bulk_change(ring: Ring, target: Ring | None) -> bool:
    """Return whether several nodes join or leave, other than as a whole region without data."""
    if target is None or target.slots != ring.slots:
        return False
    return max(count_nodes(leaving(ring, target)), count_nodes(leaving(target, ring))) > 1


class Rings:
    """The current ring and, during a change, its target. Immutable."""

    __slots__ = (
        "_moving",
        "_plain",
        "_region_nodes",
        "_spread",
        "has_workers",
        "is_pending",
        "never_changed",
        "outsiders",
        "ring",
        "target",
    )

    def __init__(
        self,
        ring: Ring,
        target: Ring | None = None,
        moved: bool | None = None,
        is_pending: bool = False,
    ) -> None:
        """`target` must have the epoch, Q and n_max of `ring`.

        `moved` says whether ownership ever changed; None assumes so after the first epoch.
        `is_pending`: see `Topology.is_pending`. Clients omit it, which only makes them stricter.
        """
        self.ring, self.target, self.is_pending = ring, target, is_pending
        self.never_changed = target is None and not (ring.epoch > 1 if moved is None else moved)
        """Whether every partition still has its original owners."""
        self.outsiders: tuple[tuple[NodeId, ...], ...] = (
            (leaving(target, ring), leaving(ring, target)) if target else ((), ())
        )
        """The members that are not in the old ring, and those that are not in the new."""
        self._moving: dict[Placement, dict[PartitionId, tuple[NodeId, ...]]] = {}
        """The partitions whose owners change, for each placement that was looked up."""
        self._plain: dict[int, OwnerQuorum] = {}
        """The quorums of partitions that do not move, by size."""
        self.has_workers = has_workers(self.members)
        regions = [region.members for region in ring.regions] or [self.members]
        self._region_nodes = max(map(count_nodes, regions))
        """The number of nodes in the largest region, or in a cluster without regions."""
        self._spread: dict[tuple[PartitionId, Placement, NodeId], tuple[NodeId, ...]] = {}

    @property
    def epoch(self) -> int:
        return self.ring.epoch

    @property
    def both(self) -> tuple[Ring, ...]:
        """The current ring and its target, if any."""
        return (self.ring,) if self.target is None else (self.ring, self.target)

    @property
    def counted(self) -> tuple[Ring, ...]:
        """The rings in which a quorum must hold."""
        return (self.ring,) if self.is_pending else self.both

    @property
    def members(self) -> tuple[NodeId, ...]:
        """All members, including joining and leaving ones."""
        old = [member.node for member in self.ring.members]
        new = [member.node for member in self.target.members] if self.target else []
        return tuple(dict.fromkeys((*old, *new)))

    def region_of(self, node: NodeId) -> Region | None:
        """Return the region of a member, even a joining one; None without regions."""
        return self.ring.region_of(node) or (self.target.region_of(node) if self.target else None)

    def members_in(self, slots: Collection[int]) -> tuple[NodeId, ...]:
        """Return the members of some regions; all members if the cluster has none."""
        found = ((node, self.region_of(node)) for node in self.members)
        return tuple(node for node, region in found if region is None or region.slot in slots)

    def removes(self, node: NodeId) -> bool:
        """Return whether the change under way removes a member's whole region."""
        region, target = self.ring.region_of(node), self.target
        return region is not None and target is not None and region.name not in dict(target.slots)

    def owners(self, partition: PartitionId, n: Placement) -> tuple[NodeId, ...]:
        """Return the nodes to read and write for a table with this N or placement."""
        if self.target is not None and (moving := self._find_moving(partition, n)) is not None:
            return moving
        return self.ring.preference_list(partition, n)

    def quorum(
        self, partition: PartitionId, table: TableConfig, n: Placement, size: int
    ) -> OwnerQuorum:
        """Return which of `owners(partition, n)` make a quorum for an R or W of `size`.

        It holds before and after a change of the ring or of the table's N. It has sides only if
        the partition moves.
        """
        needed = count_needed(table, size)
        if self.target is not None and self.is_moving(partition, n):
            return OwnerQuorum(needed, self._list_sides(partition, n, needed))
        if needed not in self._plain:
            self._plain[needed] = OwnerQuorum(needed)
        return self._plain[needed]

    def has_fallbacks(self, table: TableConfig) -> bool:
        """Return whether nodes other than its owners may count towards a table's W."""
        return table.n < self._region_nodes and table.sloppy and not table.is_strong

    def count_current_needed(self, table: TableConfig, r: int) -> int:
        """Return how many of the R owners of a read must not be catching up.

        With R + W <= N, none of them need have a write, so all must be current. Otherwise only a
        write to fallback nodes can have bypassed them all, and one current owner has it.

        See design/requests.md#catching-up.
        """
        if r + table.w <= table.n:
            return r
        return 1 if r < table.n and self.has_fallbacks(table) else 0

    def has_plain_quorums(self, table: TableConfig) -> bool:
        """Return whether, in every partition, any R or W owners are a `quorum`.

        After an eviction, a majority of a strong table is none until the table has settled.
        """
        return self.target is None and not (table.is_settling if table.is_strong else table.extra)

    def regional_quorum(self, partition: PartitionId, n: Placement, needed: int) -> OwnerQuorum:
        """Return a quorum of `needed` owners of one region in each ring, or all if they are fewer.

        It always has sides, so the responses of other regions do not count.
        """
        sides = self._list_sides(partition, n, needed)
        return OwnerQuorum(needed, tuple([(at, min(size, len(at))) for at, size in sides]))

    def is_moving(self, partition: PartitionId, n: Placement) -> bool:
        """Return whether the change under way gives a partition other owners."""
        return self.target is not None and self._find_moving(partition, n) is not None

    def _list_sides(self, partition: PartitionId, n: Placement, needed: int) -> tuple[Side, ...]:
        """If one ring has fewer than N owners, the other may not leave out more than that one."""
        lists = [ring.preference_list(partition, n) for ring in self.counted]
        spare = min([len(owners) for owners in lists]) - needed
        return tuple([(owners, len(owners) - spare) for owners in lists])

    def fallbacks(self, partition: PartitionId, n: Placement) -> tuple[NodeId, ...]:
        """Return the non-owners of the placement's regions in fallback order, joining ones last."""
        target, fallbacks = self.target, self.ring.fallbacks(partition, n)
        moving = None if target is None else self._find_moving(partition, n)
        if target is None or moving is None:
            return fallbacks
        new = set(target.fallbacks(partition, n))
        order = dict.fromkeys((*fallbacks, *[node for node in self.members if node in new]))
        return tuple(node for node in order if node not in moving)

    def non_owners(self, partition: PartitionId, n: Placement) -> tuple[NodeId, ...]:
        """Like `fallbacks`, but with the joining members even if the partition does not move."""
        fallbacks = self.fallbacks(partition, n)
        if self.target is None:
            return fallbacks
        known = {*fallbacks, *self.owners(partition, n)}
        joining = [node for node in self.target.fallbacks(partition, n) if node not in known]
        return (*fallbacks, *joining)

    def fallbacks_for(self, me: NodeId, partition: PartitionId, n: Placement) -> tuple[NodeId, ...]:
        """Return the fallbacks that a coordinator uses: one of each node that has no owner.

        Leaving members come last, because they refuse most hints.
        """
        if not self.has_workers and self.target is None:
            return self.fallbacks(partition, n)
        if (partition, n, me) not in self._spread:
            leavers = leaving(self.ring, self.target)
            order = sorted(self.non_owners(partition, n), key=leavers.__contains__)
            self._spread[partition, n, me] = spread_fallbacks(order, self.owners(partition, n), me)
        return self._spread[partition, n, me]

    def _find_moving(self, partition: PartitionId, n: Placement) -> tuple[NodeId, ...] | None:
        moving, ring, target = self._moving.get(n), self.ring, self.target
        assert target is not None, "no change is under way"
        if moving is None:
            moving = self._moving[n] = {}
            after = target.list_primaries(n)
            for index, old in enumerate(ring.list_primaries(n)):
                new = after[index]
                if old != new and set(old) != set(new):
                    moving[PartitionId(index)] = joint_owners(old, new)
        return moving.get(partition)

    def owns_all(self, node: NodeId, n: int) -> bool:
        """Whether `node` is one of the first n of every partition."""
        return len(self.of(node, n)) == self.ring.partitions

    def of(self, node: NodeId, n: int) -> frozenset[PartitionId]:
        """Return the partitions that `node` owns in either ring."""
        old = self.ring.primaries_of(node, n)
        return frozenset(old if self.target is None else (*old, *self.target.primaries_of(node, n)))
