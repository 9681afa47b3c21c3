"""Lets the change stream of a local table continue in another region.

A stream polls one region. Its cursor also has *standby* positions in the logs of the others: the
ends that those logs had at a time before which every acknowledged write has been delivered.

Invariant: a sample of log ends becomes a standby only after the watermarks have passed its time,
and a quorum of this region's owners has since been drained. All but W-1 of this region's nodes must
also have been drained after they were owed no hints: each of the others accounts for at most one of
a write's W copies, as its owner or as its fallback.

A cursor that moves loses its other standbys, because the new region may deliver older values than
the previous one did.

See design/regions.md#sessions-and-streams.
"""

from collections import deque
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from math import inf

from dynamo.component import Component
from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.stream import CHANGES_REQUEST, LOG_END, ChangesRequest, ChangesResponse
from dynamo.model.cursors import NO_POSITION, Cursor, Standbys, node_of
from dynamo.model.placements import count_in
from dynamo.model.types import Actor, Instant, NodeId
from dynamo.model.workers import count_nodes
from dynamo.ring.ring import Region

SAMPLE_MS, IDLE_SAMPLE_MS = 1000.0, 5000.0
"""How often log ends are sampled, with and without streams. Raising them: more changes are
repeated after a move; lowering them: more small messages between regions."""
SAMPLES_MAX = 64
"""Standbys stop advancing while the lag exceeds the time that this many samples cover."""


@dataclass(slots=True)
class _Sample:
    id: int
    wall_ms: int = 0
    """When the last answer arrived."""
    ends: dict[str, dict[Actor, int]] = field(default_factory=dict)


def find_stream_region(state: CoordinatorState, table: TableConfig) -> Region | None:
    """Return the region whose members report a local table's changes; None if all members do."""
    if table.is_global:
        return None
    return next((each for each in state.ring.regions if count_in(table.serving, each.slot)), None)


def enter_region(cursor: Cursor, region: str) -> Cursor | Failure:
    """Return a cursor with the positions of a region's members."""
    if cursor.region in ("", region):
        return cursor
    if numbers := cursor.standbys.get(region):
        return Cursor(numbers, cursor.epoch, cursor.epoch, 0, region)
    return Failure(
        Code.CURSOR_TOO_OLD,
        f"the cursor was taken in region {cursor.region[:64]!r} and has no position in {region}; "
        "resume it there, or take a new cursor and rescan",
    )


def find_settled(state: CoordinatorState, members: AbstractSet[NodeId]) -> tuple[set[NodeId], int]:
    """Return the members for which none of them held a hint, and a wall time as of which."""
    reports = {node: held for node, held in state.held_hints.items() if node in members}
    settled = set(reports).difference(*(held.owners for held in reports.values()))
    return settled, min((reports[node].at_ms for node in settled), default=0)


def includes_every_write(
    table: TableConfig, members: Iterable[NodeId], settled: AbstractSet[NodeId]
) -> bool:
    """Return whether one of the settled members has each acknowledged write as an owner."""
    return count_nodes(set(members) - settled) < min(table.w, table.w_least)


def carry_standbys(before: Cursor, epoch: int, newer: Standbys) -> Standbys:
    """Return the standbys of the next cursor. Those of an earlier ring are dropped."""
    standbys = dict(before.standbys) if before.epoch == epoch else {}
    for region, ends in newer.items():
        sampled = set(map(node_of, ends))
        kept = standbys.get(region, {}).items()
        standbys[region] = {actor: at for actor, at in kept if node_of(actor) not in sampled}
        standbys[region] = {**standbys[region], **ends}
    return standbys


class LogEndSampler(Component):
    """Samples the log ends of the members of other regions that share a local table."""

    def __init__(self, state: CoordinatorState) -> None:
        self._state = state
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES_MAX)
        self._sampled_ms = -inf
        self._is_wanted = True
        self._members: tuple[NodeId, ...] = ()
        self.tables_changed()

    def tables_changed(self) -> None:
        tables = self._state.tables.values() if self._state.ring.regions else ()
        shared = [self._list_others(table) for table in tables]
        regions = dict.fromkeys(region for regions in shared for region in regions)
        self._members = tuple(node for region in regions for node in region.members)

    def deadline(self) -> float | None:
        if not self._members:
            return None
        return max(self._sampled_ms + (SAMPLE_MS if self._is_wanted else IDLE_SAMPLE_MS), 0.0)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Ask the connected members."""
        if (due_ms := self.deadline()) is None or now_ms < due_ms:
            return []
        linked = tuple(node for node in self._members if node in self._state.peers.up)
        self._sampled_ms, self._is_wanted = now_ms, len(linked) < len(self._members)
        if not linked:
            return []
        id = self._state.shared_ids.next()
        self._samples.append(_Sample(id))
        return [Broadcast(linked, ChangesRequest(CHANGES_REQUEST, id, LOG_END, *NO_POSITION, 0))]

    def record(self, node: NodeId, answer: ChangesResponse, now: Instant) -> list[Effect]:
        """Add an answer to its sample, if it has one."""
        region = self._state.ring.region_of(node)
        for sample in reversed(self._samples):
            if sample.id == answer.id and region is not None:
                sample.wall_ms = max(sample.wall_ms, now.wall_ms)
                sample.ends.setdefault(region.name, {})[answer.actor] = answer.upto
                break
        return []

    def find_arrived(self, table: TableConfig, before_ms: int) -> Standbys:
        """Return the latest log ends before which all of a table's writes are in this region.

        Only samples from before the wall time `before_ms` count.
        """
        state, others = self._state, self._list_others(table)
        if not others:
            return {}
        self._is_wanted = True
        until_ms = min(before_ms, *(state.watermarks.of(each.slot) for each in others))
        until_ms -= state.timing.skew_ms_max
        arrived = (each for each in reversed(self._samples) if 0 < each.wall_ms <= until_ms)
        ends = next(arrived, _Sample(0)).ends
        return {each.name: dict(ends[each.name]) for each in others if each.name in ends}

    def _list_others(self, table: TableConfig) -> list[Region]:
        """Return a local table's other regions, if this node's region serves it."""
        state = self._state
        here = find_stream_region(state, table)
        if here is None or state.me not in here.members:
            return []
        holding = [each for each in state.ring.regions if count_in(table.placement, each.slot)]
        return [each for each in holding if each.slot != here.slot]
