"""What `member force` will do to each table, according to the planner that the nodes run."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from dynamo.membership.reconfiguration.change import RingChange, list_quorums
from dynamo.membership.reconfiguration.forcing import plan_force
from dynamo.membership.reconfiguration.losses import describe_losses
from dynamo.membership.reconfiguration.plan import describe_difference
from dynamo.membership.reconfiguration.rewinding import Rewinder, describe_effects, list_effects
from dynamo.membership.topology import FORCED_STEP, Topology
from dynamo.messages.admin.commands import ForceChange
from dynamo.model.types import NodeId
from dynamo_client.backups.restoring.restore_control import fetch_topology
from dynamo_client.cli.plan_streams import (
    describe_endangered,
    describe_outage_risk,
    name_endangered,
)
from dynamo_client.database import Database


class ForcePreview(NamedTuple):
    command: ForceChange
    epoch: int
    losses: list[str]
    effects: dict[str, list[str]]
    notes: list[str]
    """The effects as text, and warnings."""
    endangered_streams: list[str]
    """The tables whose change streams may end, apart from those that have `effects`."""

    def repeats(self, earlier: ForcePreview) -> bool:
        """Return whether it would do the same, and nobody has forced an epoch since."""
        is_forced = self.epoch >= earlier.epoch + FORCED_STEP
        return not is_forced and self._replace(epoch=earlier.epoch) == earlier


async def preview_force(
    db: Database, lost: Sequence[str], nodes: dict[str, dict[str, Any]]
) -> ForcePreview:
    """`nodes` has the members' statuses. Raises InvalidRequest or Unavailable."""
    topology = await fetch_topology(db)
    up = {NodeId(name) for name, node in nodes.items() if node["state"] != "unreachable"}
    incomplete = {name for name, node in nodes.items() if node.get("partitions_missing")}
    incomplete.update(name for name in topology.given_up if name not in up)
    listed = tuple(map(NodeId, sorted(incomplete)))
    down = tuple(sorted({*topology.members} - up))
    command = ForceChange(tuple(map(NodeId, lost)), listed, down)
    change = RingChange(topology, list_quorums(topology)) if topology.is_joint else None
    rewinder = Rewinder(wall_ms=0, draw_id_gap=int)
    plan = plan_force(command, topology, change, topology.voters[0], up, rewinder)
    effects = list_effects(topology, plan.topology)
    notes = describe_effects(effects)
    if not all(effects.values()):
        notes.append(
            "if the other members' disks were restored from copies, also run `dynamo mark-restored`"
        )
    losses = [
        f"{node} loses its vote; data that only it stored is lost" for node in sorted(plan.lost)
    ]
    losses += describe_losses(topology, plan.losses)
    if topology.is_changing_ring:
        notes.insert(0, _describe_outcome(topology, plan.topology))
    spared = [table for table in topology.schema.effective_tables() if not effects.get(table.name)]
    target = plan.topology.rings.both[-1]
    outage_notes = describe_outage_risk(topology, target, {*topology.members} - up)
    notes += describe_endangered(topology.ring, target, spared) + outage_notes
    endangered = name_endangered(topology.ring, target, spared, has_outage_risk=bool(outage_notes))
    return ForcePreview(command, topology.epoch, losses, effects, notes, endangered)


def _describe_outcome(before: Topology, after: Topology) -> str:
    old, new = (each.rings.both[-1].members for each in (before, after))
    if not after.is_joint:
        return "the change ends at once" if new == old else "the change is cancelled"
    if new == old:
        return "the change continues"
    return f"the change continues with a new target: {describe_difference(*after.rings.both)}"
