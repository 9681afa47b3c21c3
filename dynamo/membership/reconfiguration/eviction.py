"""Plans the eviction of a lost region: one epoch without its members and replicas.

    stock {eu: 2, us: 2, ap: 1}, W = 3     evict eu      {us: 2, ap: 1}, 3 - 2 = 1 certain copy

Invariant: every quorum of a global table intersects every earlier one. A write is on at least
W - lost of the remaining owners, so requests need all but W - lost - 1 of them until the owners
have copied the table from each other.

A ring change is cancelled, and a move that involves the region is undone, because only the old
owners are certain to have every write. If a new owner may have the last copy of a write
(`holders`), the ring change continues in the other regions instead. No epoch can both change the
ring and recopy a strong table; if it would have to, discarding that copy needs consent.

See design/regions.md#eviction.
"""

from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import NamedTuple

from dynamo.config import TableConfig, format_regions
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.membership.reconfiguration.holders import LastCopy, name_nodes
from dynamo.membership.reconfiguration.plan import describe_difference
from dynamo.membership.reconfiguration.region_commands import find_region
from dynamo.membership.reconfiguration.rewinding import (
    Rewinder,
    describe_effects,
    list_effects,
    skip_ids,
)
from dynamo.membership.reconfiguration.system_regions import abandon_impossible_moves, reset_targets
from dynamo.membership.topology import (
    FORCED_STEP,
    Topology,
    evict_members,
    with_pending,
    with_schema,
)
from dynamo.messages.admin.commands import EvictRegion
from dynamo.model.effective_tables import with_copies
from dynamo.model.majorities import is_majority
from dynamo.model.schema import Schema, revert_table
from dynamo.model.types import NodeId
from dynamo.model.workers import group_by_node
from dynamo.ring.joint import PENDING
from dynamo.ring.regions import without_region


class _Remainder(NamedTuple):
    """What is left of a table."""

    table: TableConfig | None
    """None if it had no other region."""
    before: TableConfig | None = None
    may_lose_writes: bool = False


def plan_eviction(
    command: EvictRegion,
    topology: Topology,
    me: NodeId,
    up: AbstractSet[NodeId],
    in_step: AbstractSet[NodeId],
    rewinder: Rewinder,
    last_copies: list[LastCopy],
) -> Topology:
    """Return the epoch to propose or, if it skips numbers, to adopt without consensus.

    `in_step` are the peers that have announced exactly this epoch. `last_copies` are those that a
    cancel would discard. Raises InvalidRequest, or Unavailable if the command may succeed later.
    """
    name, force, accepts_loss = command.name, command.force, command.accepts_loss
    rings = [ring for ring in (topology.ring, topology.target) if ring is not None]
    find_region(name, next((ring for ring in rings if name in dict(ring.slots)), topology.ring))
    evicted = [node for node in topology.members if topology.region_of(node) == name]
    if alive := [node for node in evicted if node == me or node in up]:
        raise InvalidRequest(
            f"{name} is still reachable ({', '.join(alive)}); use `dynamo region remove`, or stop "
            "its nodes first"
        )
    is_forced = _needs_force(name, topology, {me, *up})
    change = f"evict region {name}"
    if name not in dict(topology.ring.slots):  # it was being added
        cancelled = evict_members(topology, topology.ring, evicted, topology.epoch + 1)
        return cancelled._replace(change=change)

    schema, lost, at_risk = _strip_tables(topology.schema, name, is_forced=is_forced)
    changed = [table.name for table in schema.tables if table not in topology.schema.tables]
    ring = without_region(topology.ring, name)
    schema = abandon_impossible_moves(reset_targets(schema, changed), ring.count_holders())
    change += f"; lost: {', '.join(lost)}" if lost else ""
    is_recopying = bool(schema.resizes)
    continues = bool(last_copies) and not is_recopying
    discarded = [] if continues else sorted({at for each in last_copies for at in each.tables})
    losing = {table: table for table in discarded} | at_risk
    change += f"; may have lost writes: {', '.join(losing.values())}" if losing else ""
    if topology.is_changing_ring and not continues:
        change += f"; cancelled: {topology.change.removeprefix(PENDING)}"
    base = topology.epoch
    if is_forced:  # the region may have decided further epochs, and created tables in them
        base, schema = base + FORCED_STEP, skip_ids(schema, FORCED_STEP)
    remaining = evict_members(topology, ring, evicted, base)
    planned = with_schema(remaining, schema, f"forced: {change}" if is_forced else change)
    if continues:
        planned = _continue_change(topology, planned, name)
    planned = rewinder.rewind_losses(planned, losing)
    if losing and not accepts_loss:
        reasons = [_describe_risk(name, at_risk)] if at_risk else []
        if discarded:
            reasons.append(_describe_discarded(topology, last_copies, discarded, {me, *up}))
        effects = describe_effects(list_effects(topology, planned))
        raise InvalidRequest(
            f"{'; also, '.join(reasons)}, or add --accept-loss to keep what the other owners have"
            + (f" ({'; '.join(effects)})" if effects else "")
        )
    if not force:
        _check_without_force(name, lost, is_forced=is_forced)
    if is_forced:
        _require_survivors(name, topology, {me, *in_step})
    return planned


def _continue_change(before: Topology, evicted: Topology, region: str) -> Topology:
    """Return the eviction's epoch as a joint one, with the other regions' part of the target."""
    assert before.target is not None, "no change is under way"
    target = without_region(before.target, region).at(evicted.epoch, evicted.ring.widest)
    members = {*evicted.ring.names, *target.names}
    joining = members.difference(evicted.ring.names)
    joint = evicted._replace(
        target=target,
        change=f"{evicted.change}; continued: {describe_difference(evicted.ring, target)}",
        addresses=tuple(entry for entry in before.addresses if entry[0] in members),
        entered=tuple(entry for entry in before.entered if entry[0] in members),
        given_up=tuple(sorted({*evicted.given_up, *joining.intersection(before.given_up)})),
    )
    return with_pending(joint, joint.epoch, is_pending=before.is_pending)


def _describe_risk(region: str, at_risk: dict[str, str]) -> str:
    return (
        f"only {region} may have acknowledged writes of {', '.join(at_risk.values())}, because it "
        "holds a majority of the replicas or the only complete ones; bring it back"
    )


def _describe_discarded(
    topology: Topology, copies: list[LastCopy], tables: list[str], up: AbstractSet[NodeId]
) -> str:
    holders, absent = name_nodes(copies)
    remedy = "let the change finish first"
    awaited = [node for node in topology.ring.names if node not in up and node not in topology.lost]
    if awaited:
        remedy += f" with `dynamo member force {' '.join(group_by_node(awaited))}`"
    return (
        f"the eviction would cancel the change under way, and so discard data of "
        f"{', '.join(tables)} on {', '.join(holders)} that may have no other copy, because "
        f"{', '.join(absent)} cannot be reached or lost a disk; {remedy}"
    )


def _needs_force(name: str, topology: Topology, reachable: AbstractSet[NodeId]) -> bool:
    """Return whether the other regions could never decide an epoch. Raises if they cannot now."""
    groups = topology.group_voters()
    others = [voter for voter in topology.voters if topology.region_of(voter.node) != name]
    if not is_majority(groups, others):
        return True
    if not is_majority(groups, [voter for voter in others if voter.node in reachable]):
        absent = ", ".join(voter.node for voter in others if voter.node not in reachable)
        raise InvalidRequest(
            f"without {name}, the reachable members are no majority of the regions, so this side "
            f"may be the one that is cut off; restart or reconnect {absent}"
        )
    return False


def _check_without_force(name: str, lost: list[str], *, is_forced: bool) -> None:
    """Give every reason at once, because one flag overrides them all."""
    reasons = []
    if is_forced:
        reasons.append(f"{name} is the oldest region, so the others cannot decide an epoch alone")
    if lost:
        reasons.append(f"evicting {name} loses {', '.join(lost)}, which no other region stores")
    if reasons:
        raise InvalidRequest(
            f"{', and '.join(reasons)}; bring it back, or stop its nodes for good and add --force"
        )


def _require_survivors(name: str, topology: Topology, in_step: AbstractSet[NodeId]) -> None:
    """Every survivor must have this epoch: one with a later one may have voted under it."""
    survivors = [each.node for each in topology.ring.members]
    if absent := [n for n in survivors if topology.region_of(n) != name and n not in in_step]:
        reason = (
            f"a forced eviction needs every other member, but {', '.join(absent)} has not reported "
            f"epoch {topology.epoch}; start it, on an empty disk if necessary"
        )
        raise Failure(Code.NOT_SERVING, reason).error()


def _strip_tables(
    schema: Schema, region: str, *, is_forced: bool
) -> tuple[Schema, list[str], dict[str, str]]:
    """Return the schema without a region, the tables that it lost, and a description of each
    that may lose writes."""
    previous = {table.id: table for table in schema.before}
    remainders = {
        table: _strip_table(table, previous.get(table.id), region, is_forced=is_forced)
        for table in schema.tables
    }
    lost = [table.name for table, left in remainders.items() if left.table is None]
    for name in lost:
        schema = schema.without(name)
    schema = schema._replace(
        tables=tuple(left.table for left in remainders.values() if left.table),
        before=tuple(left.before for left in remainders.values() if left.before),
    )
    at_risk = {
        table.name: f"{table.name} ({format_regions(previous.get(table.id, table).regions)})"
        for table, left in remainders.items()
        if left.may_lose_writes
    }
    return schema, lost, at_risk


def _strip_table(
    table: TableConfig, before: TableConfig | None, region: str, *, is_forced: bool
) -> _Remainder:
    old = before or table
    lost, lost_after = (dict(each.regions).get(region, 0) for each in (old, table))
    if not (lost or lost_after):
        return _Remainder(table, before)
    kept = _without(revert_table(table, old), region)
    if kept is None:  # at best, a move has copied a part
        partial = _without(table, region)
        return _Remainder(partial, partial and with_copies(partial, 1), partial is not None)
    if not old.is_global:
        is_moving = dict(old.regions).keys() != dict(table.regions).keys()
        if before is None or is_moving:
            return _Remainder(kept)
        return _Remainder(_without(table, region), kept)
    # The region may have decided the end of the move alone, and then written without the others.
    may_have_moved = is_forced and lost_after >= table.w
    copies = old.w - lost
    return _Remainder(kept, with_copies(kept, max(copies, 1)), copies < 1 or may_have_moved)


def _without(table: TableConfig, region: str) -> TableConfig | None:
    regions = tuple(each for each in table.regions if each[0] != region)
    return replace(table, regions=regions) if regions else None
