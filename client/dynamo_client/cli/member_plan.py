"""`dynamo member plan`: what a change moves, whether it fits, and what the result survives."""

from collections.abc import Iterable
from typing import Any

from dynamo.errors import DynamoError
from dynamo.membership.reconfiguration.blockers import describe_missing_sources
from dynamo.membership.reconfiguration.change import RingChange, list_quorums
from dynamo.membership.reconfiguration.plan import ChangePlan
from dynamo.membership.reconfiguration.system_replication import find_lowered_n
from dynamo.membership.reconfiguration.targets import Addresses, MemberView, plan_ring
from dynamo.membership.topology import Topology, begin_change
from dynamo.messages.admin.commands import RingCommand
from dynamo.model.workers import group_by_node
from dynamo.ring.joint import Rings, leaving
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.loss_summary import describe_loss, format_losses, format_names
from dynamo.toolkit.health.losses import Loss, predict_losses
from dynamo.toolkit.health.workers import merge_reports
from dynamo_client.backups.restoring.restore_control import fetch_topology
from dynamo_client.cli.member_change import check_lost_copies, list_candidates, list_held_hints
from dynamo_client.cli.output import DONE
from dynamo_client.cli.plan_space import describe_space
from dynamo_client.cli.plan_streams import (
    describe_endangered,
    describe_outage_risk,
    name_endangered,
)
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

UNCHECKED = "could not check whether every table has enough reachable sources"


async def fetch_view(db: Database) -> MemberView:
    """Ask every member. Raises Unavailable."""
    return _build_view(db, (await db.status())["nodes"])


def _build_view(db: Database, nodes: dict[str, dict[str, Any]]) -> MemberView:
    down = [name for name, node in nodes.items() if node["state"] == "unreachable"]
    return MemberView(db.view().rings, db.view().addresses, down, list_candidates(nodes))


async def show_plan(db: Database, command: RingCommand) -> CommandResult:
    """Run the planner of the nodes. Raises InvalidRequest, Unavailable."""
    nodes = (await db.status())["nodes"]
    view = _build_view(db, nodes)
    notes: list[str] = []
    ring = view.rings.ring
    if n := find_lowered_n(command, ring, db.view().tables.values()):
        view = view._replace(rings=Rings(ring.at(ring.epoch, n), view.rings.target))
        notes.append(f"the system tables first drop to N={n}")
    plan, joining = plan_ring(command, view)
    if view.latest.members != ring.members:
        notes.append("a change is under way; this plan counts from the ring before it")
    notes += await check_lost_copies(db, leaving(ring, plan.target), accepts_loss=True)
    receivers = {node for move in plan.moves for node in move.gaining if node in view.down}
    if down := [*group_by_node(sorted(receivers))]:
        notes.append(
            f"warning: {format_names(down)} cannot be reached, but must receive data; the change "
            "waits until you start, remove or replace them"
        )
    blockers, stream_notes = await _check_outage(db, plan, view)
    blockers += describe_unstarted(joining, view)
    blockers += list_held_hints(db, Rings(ring, plan.target), nodes)
    notes += [f"warning: {line}" for line in blockers]
    rings, tables = (ring, plan.target), [*db.view().tables.values()]
    notes += describe_endangered(*rings, tables) + stream_notes
    space, lines = await describe_space(db, plan)
    losses = _predict_losses(db, plan, {**view.addresses, **joining})
    lines += ["afterwards, with every member up:", *format_losses(losses, ring.partitions)]
    report = {**_as_json(plan), **space, "waits_for": down, "losses": [*map(describe_loss, losses)]}
    endangered = name_endangered(*rings, tables, has_outage_risk=bool(stream_notes))
    report |= {"blockers": blockers, "endangered_streams": endangered}
    return CommandResult(DONE, report, [*plan.show(), *lines], tuple(notes))


def describe_unstarted(names: Iterable[str], view: MemberView) -> list[str]:
    """Return a line for each of these nodes that is new and has not asked to join."""
    answering = [name for name in view.latest.names if name not in view.down]
    present = {*view.candidates, *view.rings.ring.names, *answering}
    return [
        f"{name} has not asked to join, and the change waits until it runs; if it was removed on "
        "purpose, delete it from cluster.yml (`dynamo member cancel` undoes a join in progress)"
        for name in names
        if name not in present
    ]


async def _check_outage(
    db: Database, plan: ChangePlan, view: MemberView
) -> tuple[list[str], list[str]]:
    """Return how the unreachable members block the change, and their risk to streams."""
    may_be_blocked = bool(view.down and plan.moves)
    if not may_be_blocked and view.rings.target is None:
        return [], []
    try:
        topology = await fetch_topology(db)
    except DynamoError as error:
        return [f"{UNCHECKED}: {error}"], []
    blockers = _find_missing_sources(topology, plan, view) if may_be_blocked else []
    return blockers, describe_outage_risk(topology, plan.target, view.down)


def _find_missing_sources(topology: Topology, plan: ChangePlan, view: MemberView) -> list[str]:
    if topology.is_resizing or topology.ring.widest != plan.target.widest:
        return [f"{UNCHECKED}: a table's N changes first"]
    joint = begin_change(topology, plan.target, plan.summary)
    up = {*joint.members}.difference(view.down)
    return describe_missing_sources(RingChange(joint, list_quorums(joint)), up)


def _predict_losses(db: Database, plan: ChangePlan, addresses: Addresses) -> list[Loss]:
    located = {str(name): addresses[name][0] for name in plan.target.names if name in addresses}
    located = {name: address for name, address in located.items() if address}
    cluster = ClusterReport(Rings(plan.target), [*db.view().tables.values()], {}, located)
    return predict_losses(merge_reports(cluster))


def _as_json(change_plan: ChangePlan) -> dict[str, Any]:
    return {
        "change": change_plan.summary,
        "epoch": change_plan.before.epoch,
        "copies": change_plan.copies,
        "moves": [
            {"partition": move.partition, "before": [*move.before], "after": [*move.after]}
            for move in change_plan.moves
        ],
        "not_satisfied": [*change_plan.unsatisfied],
    }
