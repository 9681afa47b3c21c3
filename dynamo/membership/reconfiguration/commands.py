"""Turns any admin command into the topology to propose."""

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from types import MappingProxyType
from typing import NamedTuple

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.candidates import Candidate
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.eviction import plan_eviction
from dynamo.membership.reconfiguration.forcing import plan_force
from dynamo.membership.reconfiguration.holders import (
    LastCopy,
    name_nodes,
    protect_copies,
)
from dynamo.membership.reconfiguration.member_commands import ChangeUnderWay, plan_member_command
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.reconfiguration.region_commands import plan_region_command
from dynamo.membership.reconfiguration.restore_commands import plan_restore_command
from dynamo.membership.reconfiguration.rewinding import Rewinder, skip_ids
from dynamo.membership.reconfiguration.system_regions import advance_moves, list_spare_regions
from dynamo.membership.reconfiguration.system_replication import (
    find_holders_after,
    is_automatic_resize,
    plan_lowering,
)
from dynamo.membership.reconfiguration.table_commands import plan_table_command, plan_undoing_moves
from dynamo.membership.reconfiguration.targets import Addresses, check_removals, is_automatic_join
from dynamo.membership.topology import (
    Topology,
    as_continuation,
    cancel_change,
    describe_change,
    retarget_change,
    with_schema,
    without_resizes,
)
from dynamo.messages.admin.commands import (
    CancelChange,
    EpochCommand,
    EvictRegion,
    ForceChange,
    InitRegion,
    MemberCommand,
    RegionCommand,
    RemoveRegion,
    RestoreCommand,
    SetMembers,
    TableCommand,
)
from dynamo.model.majorities import is_majority
from dynamo.model.system_tables import SHARED
from dynamo.model.transactional_regions import is_for_jobs
from dynamo.model.types import NodeId
from dynamo.ring.placement import Planner, plan


class CommandContext(NamedTuple):
    """What the node that received a command knows."""

    me: Voter
    is_voter: bool
    topology: Topology
    change: RingChange | None
    addresses: Addresses
    up: AbstractSet[NodeId]
    limits: Limits
    protocol: int
    draw_id_gap: Callable[[], int]
    in_step: AbstractSet[NodeId] = frozenset()
    """The members that have announced exactly this epoch."""
    wall_ms: int = 0
    was_closed: bool = False
    """Whether this node has been restarted, and every one of its stops was clean."""
    candidates: Mapping[str, Candidate] = MappingProxyType({})
    is_gathering: bool = False
    """Whether more nodes may be about to join automatically."""
    never_present: AbstractSet[NodeId] = frozenset()
    """The members that have been unreachable since before the change under way."""
    wiped: AbstractSet[NodeId] = frozenset()
    """The members that have reported a lost disk during it."""
    planner: Planner = plan

    def protect_copies(self, planned: Topology) -> tuple[Topology, list[LastCopy]]:
        """See `holders.protect_copies`."""
        up = {self.me.node, *self.up} - self.topology.lost
        return protect_copies(self.topology, planned, up, self.never_present, self.wiped)

    @property
    def rewinder(self) -> Rewinder:
        return Rewinder(self.wall_ms, self.draw_id_gap)


class Postponed(NamedTuple):
    """The client must repeat its command once the cluster is prepared for it."""

    reason: str
    preparation: Topology | None
    """The epoch that begins the preparation; None if that is under way."""


def plan_command(
    command: EpochCommand, epoch: int, context: CommandContext
) -> Topology | Postponed:
    """Plan the successor of `epoch`. Raises InvalidRequest, or Unavailable if a repeat may work."""
    try:
        return _plan_any(command, epoch, context)
    except ChangeUnderWay as error:
        remedy = "wait for it, or undo it with `dynamo member cancel`"
        if _list_lost_by_cancel(context):
            remedy = "let it finish (`dynamo doctor` says how)"
        raise InvalidRequest(f"{error}; {remedy}") from None


def _plan_any(command: EpochCommand, epoch: int, context: CommandContext) -> Topology | Postponed:
    if isinstance(command, TableCommand | RestoreCommand):
        return _plan_schema(command, epoch, context)
    if epoch != (current := context.topology.epoch):
        raise InvalidRequest(f"planned on epoch {epoch}, but {current} is current; plan again")
    if isinstance(command, RegionCommand):
        return _clear_region(command, context) or _plan_regions(command, context)
    if isinstance(command, SetMembers):
        check_removals(command, context.topology.target or context.topology.ring)
    if context.is_gathering and is_automatic_join(command, context.candidates):
        return Postponed("waiting for other new nodes, to add them in one change", None)
    return _make_room(command, context) or _plan_membership(command, context)


def _plan_schema(
    command: TableCommand | RestoreCommand, epoch: int, context: CommandContext
) -> Topology | Postponed:
    if not context.is_voter:
        reason = f"{context.me.node} has lost its disk and has no vote yet; try again"
        raise Failure(Code.NOT_SERVING, reason).error()
    topology, limits, protocol = context.topology, context.limits, context.protocol
    if topology.schema.version == 1:  # clients may remember the ids of a lost cluster
        topology = topology._replace(schema=skip_ids(topology.schema, context.draw_id_gap()))
    if isinstance(command, TableCommand):
        planned = plan_table_command(
            command, topology, limits, protocol, context.me.node, context.wall_ms
        )
        # This comes after planning, so that a late repeat learns that its settings are in force.
        _check_epoch(epoch, topology)
        if postponed := _check_majority(context):
            return postponed
    else:
        _check_epoch(epoch, topology)
        planned = plan_restore_command(
            command, topology, limits, context.rewinder, was_closed=context.was_closed
        )
    return as_continuation(context.topology, planned)


def _check_epoch(epoch: int, topology: Topology) -> None:
    if epoch not in (0, topology.epoch):
        reason = f"the ring has epoch {topology.epoch}, not {epoch}; retry"
        raise Failure(Code.WRONG_RING, reason).error()


def _check_majority(context: CommandContext) -> Postponed | None:
    """Name the missing regions, instead of proposing an epoch that cannot be decided."""
    topology, up = context.topology, {context.me.node, *context.up}
    groups, reachable = topology.group_voters(), [v for v in topology.voters if v.node in up]
    if len(groups) < 2 or is_majority(groups, reachable):
        return None
    lost = {
        topology.region_of(v.node) or ""
        for g in groups
        if not is_majority([g], reachable)
        for v in g
    }
    reason = (
        f"this needs a majority of the regions, but {context.me.node} reaches too few nodes of "
        f"{', '.join(sorted(lost))}; restore them, or see `dynamo region status`"
    )
    return Postponed(reason, None)


def _plan_membership(command: MemberCommand, context: CommandContext) -> Topology:
    topology, change = context.topology, context.change
    is_cancel = isinstance(command, CancelChange)
    may_undo_moves = is_cancel and not topology.is_changing_ring
    if may_undo_moves and (undone := plan_undoing_moves(topology, context.limits)) is not None:
        return undone
    if isinstance(command, ForceChange):
        up = {context.me.node, *context.up}
        return plan_force(
            command, topology, change, context.me, up, context.rewinder, context.planner
        ).topology
    if topology.is_resizing and not is_cancel:
        topology, change = _interrupt_resize(topology), None
    down = {*topology.members}.difference(context.up, [context.me.node])
    planned = plan_member_command(
        command, topology, change, context.addresses, down, context.candidates, context.planner
    )
    if planned is topology:
        return context.topology
    if not (is_cancel or planned.is_joint) and _list_lost_by_cancel(context):
        # The old members stay, but the new owners of the endangered partitions keep their places.
        planned = retarget_change(topology, topology.ring, "keep the members")
    planned = _protect_copies(planned, context)
    # The rest of a frame is for tables that are created later.
    if planned.has_workers and len(planned.encoded()) > 0.9 * context.limits.frame_bytes_max:
        raise InvalidRequest(
            f"a ring of {planned.ring.partitions} partitions and {len(planned.members)} workers "
            "is too large for `frame_bytes_max`; use fewer workers"
        )
    return planned


def _list_lost_by_cancel(context: CommandContext) -> list[LastCopy]:
    """Return what a return to the old ring would discard; nothing outside a ring change."""
    if not context.topology.is_changing_ring:
        return []
    _, discarded = context.protect_copies(cancel_change(context.topology, {}))
    return discarded


def _protect_copies(planned: Topology, context: CommandContext) -> Topology:
    """A new owner may have the last copy of what an unreachable old one had stored."""
    planned, discarded = context.protect_copies(planned)
    if discarded:
        holders, absent = name_nodes(discarded)
        raise InvalidRequest(
            f"this would discard data on {', '.join(holders)} that may have no other copy, "
            f"because {', '.join(absent)} cannot be reached or lost a disk; bring the data back, "
            "or let the change finish (`dynamo doctor` says how)"
        )
    return planned


def _plan_regions(command: RegionCommand, context: CommandContext) -> Topology:
    topology, me = context.topology, context.me.node
    if topology.schema.version == 1 and isinstance(command, InitRegion):
        topology = topology._replace(schema=skip_ids(topology.schema, context.draw_id_gap()))
    if isinstance(command, EvictRegion):
        in_step = context.in_step
        if (change := context.change) is not None:  # Its report says whether it has lost its disk.
            in_step = {node for node in in_step if change.has_epoch(node)}
        last_copies = _list_lost_by_cancel(context)
        return plan_eviction(
            command, topology, me, context.up, in_step, context.rewinder, last_copies
        )
    if topology.is_resizing:
        topology = _interrupt_resize(topology)
    reachable = frozenset({me, *context.up})
    return plan_region_command(command, topology, context.addresses, reachable, context.planner)


def _clear_region(command: RegionCommand, context: CommandContext) -> Postponed | None:
    """Move the shared tables away first, if only they keep a region from being removed."""
    topology, name = context.topology, command.name
    if not isinstance(command, RemoveRegion) or topology.is_changing_ring:
        return None
    schema = topology.schema
    stored = {
        table.name for table in (*schema.tables, *schema.before) if name in dict(table.regions)
    }
    if not stored or not all(each in SHARED or is_for_jobs(each) for each in stored):
        return None
    spare = [region for region in list_spare_regions(topology) if region != name]
    cleared = advance_moves(schema, spare, topology.ring.holders, context.limits)
    if any(name in dict(table.regions) for table in cleared.tables if table.name in SHARED):
        return None
    reason = f"the shared tx- tables are leaving {name} first; repeat the command"
    moving = None if cleared == schema else with_schema(topology, cleared, f"clear {name}")
    return Postponed(reason, moving)


def _interrupt_resize(topology: Topology) -> Topology:
    """Return the topology without its automatic resize, which starts again afterwards."""
    if topology.is_recopying or not is_automatic_resize(topology):
        remedy = "wait for it" if topology.is_recopying else "cancel it, or wait"
        raise InvalidRequest(f"a change is under way ({describe_change(topology)}); {remedy}")
    return without_resizes(topology)


def _make_room(command: MemberCommand, context: CommandContext) -> Postponed | None:
    """Lower the system tables first, if only they keep the cluster from shrinking."""
    topology = context.topology
    if not context.is_voter:
        return None
    if (holders := find_holders_after(command, topology)) is None:
        return None
    if absent := sorted({*topology.members}.difference(context.up, [context.me.node])):
        raise InvalidRequest(
            f"the system tables must first drop to N={holders}, which needs every member, but "
            f"{', '.join(absent)} cannot be reached; restart or replace the missing nodes"
        )
    reason = f"the system tables are dropping to N={holders} first; repeat the command"
    return Postponed(reason, plan_lowering(topology, holders, context.limits))
