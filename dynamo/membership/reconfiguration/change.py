"""Tracks a ring change per partition and decides when it may be finalized.

Invariant: the final epoch is proposed only when, for every moving partition and every N/R/W:

  1. N - min(R, W) + 1 old owners have persisted the joint epoch, so the old owners alone cannot
     form a quorum. If R + W <= N, N - W + 1 suffice: such reads may be stale anyway, and one
     R = 1 table must not block the replacement of a dead node.
  2. Every new owner has then copied N - W + 1 old owners, so it has all acknowledged writes.
     If the number of owners changes, the remaining owners copy too (`ring.joint.must_copy`).
  3. Every leaving member has delivered or handed over its hints, which may be among a write's W
     copies. A leaving member that stays unreachable is treated as a lost disk.

    epoch e        e + 1 (joint)                        e + 2
    old ring ──▶   holding ──▶ copying ──▶ ready ──▶    new ring
                      ├───────────┴── cancel ──────▶    old ring
                      └────────────── retarget ────▶    joint, with another target

A table that was created during the change never had a quorum of old owners alone, so 1 holds for it
from the start.

A *bulk* change adds or removes several nodes, and so may replace all owners of a partition, or all
voters. It also waits for every joining node to report, and stays ready for HANDOVER_MS; for
longer if it could end a change stream that is open. A joining node that will own nothing is never
awaited.

Like every end of a change, the final epoch must discard no reachable copy (`holders`).

Any member may propose the final epoch from the members' reports; Paxos picks one proposal.

See design/membership.md#ring-changes.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple, TypeAlias

from dynamo.membership.reconfiguration.holders import LastCopy, find_last_copies
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.topology import (
    Topology,
    cancel_change,
    describe_change,
    finish_change,
    force_epoch,
)
from dynamo.model.placements import Placement, count_majority, count_owners
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.history import list_endangered
from dynamo.ring.joint import is_bulk_change, leaving, must_copy
from dynamo.ring.quorums import count_needed

Phase: TypeAlias = Literal["holding", "copying", "ready"]

LEAVER_TIMEOUT_MS = 30_000.0
"""How long to wait for a disconnected leaving member that has hints. Raising it lets a dead node
block the change longer; lowering it lets a mere restart cost writes one copy."""
HANDOVER_MS = 2000.0
"""How long change streams have to drain the old owners of a bulk change (model.cursor_progress).
Raising it ends the change later; lowering it makes more cursors too old."""
CONSUMER_PAUSE_MS = 30_000.0
"""The same if the change could end a stream that has polled within this time. Raising it ends such
a change later; lowering it ends the streams of slower consumers."""


class Quorum(NamedTuple):
    n: Placement
    r: int
    w: int
    n_after: Placement = 0
    """The new placement of a table that is being resized."""
    is_new: bool = False
    """Whether the table was created after the copying began."""

    @property
    def is_recopy(self) -> bool:
        """Whether a resize must restore the copies that an eviction has removed."""
        return bool(self.n_after) and self.w < count_majority(self.n)

    @property
    def min_quorum(self) -> int:
        """The smallest quorum of old owners that the barrier must rule out."""
        return min(self.r, self.w) if self.r + self.w > count_owners(self.n) else self.w


def list_quorums(topology: Topology) -> list[Quorum]:
    """Return the quorums that a joint epoch must protect."""
    resizes = topology.schema.resizes
    if resizes:
        sizes = {(each.before, each.w, each.after) for each in resizes}
        return [
            Quorum(n, max(count_majority(n), count_owners(n) - w + 1), w, n_after)
            for n, w, n_after in sizes
        ]
    tables = topology.schema.effective_tables()
    return [quorum for table in tables for quorum in list_table_quorums(table, topology)]


def list_table_quorums(table: TableConfig, topology: Topology) -> list[Quorum]:
    """Return a table's quorums in a ring change: one for each region if it is local."""
    r, w = count_needed(table, table.r), count_needed(table, table.w)
    is_new = table.id >= topology.copy_start.next_id
    return [Quorum(group, r, w, is_new=is_new) for group in table.quorum_groups]


def list_awaited_joiners(topology: Topology) -> list[NodeId]:
    """Return the joining members that will own data, and all those of a new region."""
    ring, target = topology.ring, topology.target or topology.ring
    joining = leaving(target, ring)
    if not joining or target.slots != ring.slots:
        return [*joining]
    partitions = map(PartitionId, range(ring.partitions))
    owners = {node for at in partitions for node in target.preference_list(at, target.widest)}
    # Otherwise those of a region without tables could all end up without a vote.
    return [node for node in joining if node in owners or ring.regions]


class ProgressReport(NamedTuple):
    """A member's progress in a ring change or quorum transition."""

    epoch: int
    """The newest epoch that it has persisted."""
    incarnation: str
    lacking: Mapping[PartitionId, str]
    """Partitions still to copy, each with the reason."""
    hints: int = 0
    """Hints to deliver before it may leave."""
    in_sync: bool = False
    """Whether anti-entropy has matched it with all co-owners during the quorum transition."""
    is_watched: bool = False
    """Whether it has lately served a change stream of an endangered table."""


class PartitionProgress(NamedTuple):
    phase: Phase
    reason: str
    """Why it is not ready; empty if it is."""


class ForcedChange(NamedTuple):
    """A final epoch that skips the safety conditions."""

    topology: Topology
    losses: tuple[str, ...]
    """A description of each possible data loss."""


class _Move(NamedTuple):
    """What a partition waits for. Partitions with the same owners share one."""

    barriers: tuple[tuple[frozenset[NodeId], Quorum], ...]
    """The old owners for each N/R/W whose owners change."""
    receivers: tuple[NodeId, ...]


_NO_MOVE = _Move((), ())
_READY = PartitionProgress("ready", "")


class RingChange:
    """The progress of one joint epoch."""

    __slots__ = (
        "_absent_ms",
        "_endangered",
        "_first_epoch",
        "_is_bulk",
        "_is_pending",
        "_joining",
        "_leaving",
        "_lost",
        "_moves",
        "_placed_epoch",
        "_quorums",
        "_ready_ms",
        "_reports",
        "topology",
    )

    def __init__(self, topology: Topology, quorums: Sequence[Quorum]) -> None:
        assert topology.is_joint, "no change is under way"
        self.topology = topology
        self._quorums = tuple(sorted(set(quorums)))
        self._first_epoch = topology.copy_start.epoch
        self._placed_epoch = topology.epoch
        """Reports from before this epoch may omit the partitions gained with a new table's N."""
        self._reports: dict[NodeId, ProgressReport] = {}
        self._absent_ms: dict[NodeId, float] = {}
        self._leaving = leaving(topology.ring, topology.target)
        self._is_bulk = is_bulk_change(topology.ring, topology.target)
        is_founding = self._is_bulk or bool(topology.ring.regions)
        self._joining = list_awaited_joiners(topology) if is_founding else []
        """Without tables they copy nothing, but need a report to become voters."""
        self._endangered: list[int] | None = None
        self._ready_ms: float | None = None
        self._lost, self._is_pending = topology.lost, topology.is_pending
        self._moves = _list_moves(topology, self._quorums)

    def continue_from(self, previous: RingChange) -> None:
        """Keep the reports of an earlier epoch if this one is its continuation."""
        if not self._first_epoch <= previous.topology.epoch < self.topology.epoch:
            return
        self._reports, self._absent_ms = previous._reports, previous._absent_ms
        if self.topology.history is not None:  # It lets streams keep an earlier epoch's handover.
            self._ready_ms = previous._ready_ms
        is_next = self.topology.epoch == previous.topology.epoch + 1
        if is_next and {each.n for each in self._quorums} <= {each.n for each in previous._quorums}:
            self._placed_epoch = previous._placed_epoch

    def record_progress(self, node: NodeId, report: ProgressReport) -> None:
        """Record a member's report. It counts as progress only if `has_epoch`."""
        self._reports[node] = report
        self._absent_ms.pop(node, None)

    def drop_outdated_reports(self, incarnations: Mapping[NodeId, str]) -> None:
        """Forget the progress of each member that has since returned on another disk."""
        for node, report in [*self._reports.items()]:
            if (incarnations.get(node) or report.incarnation) != report.incarnation:
                del self._reports[node]

    def expire_absent_leavers(self, up: Collection[NodeId], now_ms: float) -> None:
        """Stop waiting for the hints of leaving members that have been unreachable too long."""
        absent = [node for node in self._leaving if node not in up]
        self._absent_ms = {node: self._absent_ms.get(node, now_ms) for node in absent}
        for node, _ in list(self._undelivered_hints()):
            if now_ms - self._absent_ms.get(node, now_ms) >= LEAVER_TIMEOUT_MS:
                self._reports[node] = self._reports[node]._replace(hints=0)

    def moving(self) -> tuple[PartitionId, ...]:
        """Return the partitions whose owners change for at least one table."""
        return tuple(self._moves)

    def partition_status(self, partition: PartitionId) -> PartitionProgress:
        move = self._moves.get(partition, _NO_MOVE)
        return self._find_holding(move) or self._find_copying(partition, move)

    def _list_statuses(self) -> Iterator[PartitionProgress]:
        """Yield the status of each moving partition."""
        holding: dict[int, PartitionProgress | None] = {}
        for partition, move in self._moves.items():
            if id(move) not in holding:
                holding[id(move)] = self._find_holding(move)
            yield holding[id(move)] or self._find_copying(partition, move)

    def _find_holding(self, move: _Move) -> PartitionProgress | None:
        for old, quorum in move.barriers:
            if (reason := self._barrier_blocker(old, quorum)) is not None:
                return PartitionProgress("holding", reason)
        return None

    def _find_copying(self, partition: PartitionId, move: _Move) -> PartitionProgress:
        for node in move.receivers:
            if (reason := self._copy_blocker(node, partition)) is not None:
                return PartitionProgress("copying", reason)
        return _READY

    def list_receivers(self) -> set[NodeId]:
        """Return the members that have yet to copy a partition."""
        found: set[NodeId] = set()
        for partition, move in self._moves.items():
            for node in move.receivers:
                if node not in found and self._copy_blocker(node, partition) is not None:
                    found.add(node)
        return found

    def is_ready(self, up: Collection[NodeId] = ()) -> bool:
        """Return whether the final epoch may be proposed.

        A leaving member that is not `up` and has never reported is presumed dead.
        """
        if self.topology.is_pending or self.list_silent(up):
            return False
        return not any(self._undelivered_hints()) and all(
            status is _READY for status in self._list_statuses()
        )

    def track_handover(self, up: Collection[NodeId], now_ms: float) -> None:
        """Note since when a bulk change has been ready."""
        if not (self._is_bulk and self.is_ready(up)):
            self._ready_ms = None
        elif self._ready_ms is None:
            self._ready_ms = now_ms

    @property
    def is_handing_over(self) -> bool:
        """Whether a bulk change waits only for the change streams."""
        return self._ready_ms is not None

    def may_finish(self, up: Collection[NodeId], now_ms: float) -> bool:
        """Return whether the change is ready, and any handover has ended."""
        wait_ms = CONSUMER_PAUSE_MS if self._is_watched() else HANDOVER_MS
        if self._is_bulk and (self._ready_ms is None or now_ms < self._ready_ms + wait_ms):
            return False
        return self.is_ready(up) and not self.list_last_copies(up)

    def list_last_copies(self, up: Collection[NodeId]) -> list[LastCopy]:
        """Return what the final epoch would discard, because too many new owners are down.

        The copying that followed a `force` has read what the lost ones shared with an old owner.
        """
        topology = self.topology
        if topology.is_resizing or all(node in up for node in topology.members):
            return []
        final = finish_change(topology, {})
        return [*find_last_copies(topology, final, final.ring, {*up}, topology.lost)]

    def list_endangered(self) -> list[int]:
        """Return the ids of the tables whose streams end unless they are handed over."""
        if self._endangered is None:
            topology, tables = self.topology, self.topology.schema.effective_tables()
            found = list_endangered(topology.ring, topology.target or topology.ring, tables)
            self._endangered = [table.id for table in found]
        return self._endangered

    def _is_watched(self) -> bool:
        return any(report.is_watched for report in self._reports.values())

    def finished(self) -> Topology:
        """Return the final topology. Requires `is_ready`."""
        assert self.is_ready(), "a change was finished before it was ready"
        return finish_change(self.topology, self.incarnations())

    def forced(self, lost: frozenset[NodeId], proposer: Voter) -> ForcedChange:
        """Build the final topology without waiting, and remove the votes of the `lost` nodes.

        Members may disagree about the ring until all of them have adopted it. A resize is
        cancelled instead, because the old owners have all its data.
        """
        end = cancel_change if self.topology.is_resizing else finish_change
        topology = force_epoch(end(self.topology, self.incarnations()), lost, proposer)
        return ForcedChange(topology, tuple(self._describe_losses(lost)))

    def incarnations(self) -> dict[NodeId, str]:
        """Return the incarnation of each member that has reported."""
        return {node: report.incarnation for node, report in sorted(self._reports.items())}

    def show(self) -> list[str]:
        """Format the progress for an operator."""
        progress = self.progress()
        return [
            f"epoch {self.topology.epoch}, {describe_change(self.topology)}: "
            f"{progress['ready']} of {progress['partitions']} partitions are ready",
            *(f"  {count} wait: {reason}" for reason, count in progress["waiting"].items()),
        ]

    def progress(self, up: Collection[NodeId] = ()) -> dict[str, Any]:
        """Count the partitions that move, that are ready, and that wait for each reason."""
        statuses = list(self._list_statuses())
        waiting: dict[str, int] = {}
        for status in statuses:
            if status.reason:
                waiting[status.reason] = waiting.get(status.reason, 0) + 1
        owed = "hints and records" if self.topology.ring.regions else "hints"
        waiting |= {
            f"{node} leaves and hands over its {owed}": n for node, n in self._undelivered_hints()
        }
        if not waiting:
            for node in self.list_silent(up):
                step = "joined" if node in self._joining else "confirmed that it leaves"
                waiting[f"{node} has not {step} yet"] = 1
        if self.is_handing_over and self._is_watched():
            waiting[f"change streams have {CONSUMER_PAUSE_MS / 1000:g} s to catch up"] = 1
        ready = sum(status.phase == "ready" for status in statuses)
        return {"partitions": len(statuses), "ready": ready, "waiting": waiting}

    def list_silent(self, up: Collection[NodeId]) -> list[NodeId]:
        """Return the joining and the reachable leaving members that have not reported."""
        awaited = [*self._joining, *(node for node in self._leaving if node in up)]
        return [node for node in awaited if not self.has_epoch(node)]

    def _undelivered_hints(self) -> Iterator[tuple[NodeId, int]]:
        """Yield each leaving member that still has hints, with their number."""
        for node in self._leaving:
            if self.has_epoch(node) and self._reports[node].hints:
                yield node, self._reports[node].hints

    def _barrier_blocker(self, old: frozenset[NodeId], quorum: Quorum) -> str | None:
        """Return why the old owners alone could still form a quorum, or None."""
        missing = sorted(node for node in old - self._lost if not self.has_epoch(node))
        short = len(missing) - min(quorum.min_quorum, len(old)) + 1
        if short <= 0 or quorum.is_new:
            return None
        return f"{short} more of {', '.join(missing)} must hold epoch {self.topology.epoch}"

    def _copy_blocker(self, node: NodeId, partition: PartitionId) -> str | None:
        """Return why a new owner may still lack acknowledged writes, or None."""
        report = self._reports.get(node)
        if report is None or not self._placed_epoch <= report.epoch <= self.topology.epoch:
            return f"{node} has not reported that it holds epoch {self.topology.epoch}"
        if self._is_pending:
            return "copying begins once every joining node has answered"
        reason = report.lacking.get(partition)
        return None if reason is None else f"{node}: {reason}"

    def has_epoch(self, node: NodeId) -> bool:
        """Return whether a member has persisted this epoch, or one that this one continues."""
        report = self._reports.get(node)
        return report is not None and self._first_epoch <= report.epoch <= self.topology.epoch

    def _describe_losses(self, lost: frozenset[NodeId]) -> Iterator[str]:
        statuses = [] if self.topology.is_resizing else list(self._list_statuses())
        for phase, what in (
            ("holding", "a coordinator that has not heard of the change may still read or write"),
            ("copying", "a new owner lacks what it has not copied; writes may be lost"),
        ):
            count = sum(status.phase == phase for status in statuses)
            if count:
                yield f"{count} partitions are {phase}: {what}"
        for node, hints in self._undelivered_hints():
            yield f"{node} leaves and keeps {hints} hints: writes may have fewer than W copies"
        for node in sorted(lost):
            yield f"{node} loses its vote; data that only it stored is lost"


def _list_moves(topology: Topology, quorums: Sequence[Quorum]) -> dict[PartitionId, _Move]:
    """Return the partitions whose owners change for at least one N/R/W, in ascending order."""
    ring, target = topology.ring, topology.target or topology.ring
    columns = [ring.list_primaries(each.n) for each in quorums]
    columns += [target.list_primaries(each.n_after or each.n) for each in quorums]
    is_recopy = any(each.is_recopy for each in quorums)
    known: dict[tuple[tuple[NodeId, ...], ...], _Move] = {}
    moves: dict[PartitionId, _Move] = {}
    for partition, lists in enumerate(zip(*columns, strict=True)):
        before, after = lists[: len(quorums)], lists[len(quorums) :]
        if before != after or is_recopy:
            if lists not in known:
                known[lists] = _build_move(quorums, before, after)
            if (move := known[lists]).barriers:
                moves[PartitionId(partition)] = move
    return moves


def _build_move(
    quorums: Sequence[Quorum], before: Sequence[Sequence[NodeId]], after: Sequence[Sequence[NodeId]]
) -> _Move:
    barriers: list[tuple[frozenset[NodeId], Quorum]] = []
    receivers: list[NodeId] = []
    for quorum, old, new in zip(quorums, before, after, strict=True):
        is_recopy = quorum.is_recopy
        if set(old) != set(new) or is_recopy:
            barriers.append((frozenset(old), quorum))
            receivers += sorted(node for node in new if must_copy(node, old, new, is_recopy))
    return _Move(tuple(barriers), tuple(dict.fromkeys(receivers)))
