"""Tombstone GC. A tombstone is removed only with proof that every owner has had it.

  1. A sweep finds tombstones older than `tombstone_age_ms`, expired values and corrupt records.
  2. All members confirm that they have nothing to hand off for the partition (`safety_check`).
  3. Owners exchange Merkle roots and seen vectors, and merge the vectors if the roots match.
  4. Each owner removes the tombstones that the stable vector covers (`stable_vectors`).

An unreachable member stops GC, and a metric counts the waiting tombstones. The minimum age only
keeps outcomes available for client retries; safety does not depend on it.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import islice
from typing import Any

from dynamo.component import Component, Decision, Handler, NeedsRepair
from dynamo.errors import CorruptData
from dynamo.limits import Timing
from dynamo.merkle.tree import ROOT
from dynamo.messages.anti_entropy import (
    CLAIMS_AT_ONCE_MAX,
    STABLE_VECTOR_REQUEST,
    STABLE_VECTOR_RESPONSE,
    GcSafetyRequest,
    GcSafetyResponse,
    StableVectorEntry,
    StableVectorRequest,
    StableVectorResponse,
)
from dynamo.messages.events import Send
from dynamo.metrics import Metrics
from dynamo.model.hlc import stamp_ms
from dynamo.model.keys import table_of_key
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import decode_record
from dynamo.records.record import Record
from dynamo.repair.anti_entropy.sweep import DAMAGED_AT_ONCE_MAX, SWEEP_PAUSE_MS, Sweep
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.safety_check import GcSafetyCheck, node_of
from dynamo.repair.gc.stable_vectors import ALL_DOTS, SeenVector, covers, newest_operation
from dynamo.repair.gc.ttl_reaper import TtlReaper
from dynamo.repair.state import RepairState

CANDIDATES_MAX = 4096
"""Tombstones awaiting proof in memory, about 200 bytes each. A later sweep finds the rest."""
EMPTY_ROOT = 1
"""Sent for an empty tree, because a root of 0 means that the tree is unavailable."""

_TOMBSTONE_LAST_BYTES = (0x90, 0xC0)
"""Last byte of an encoded record that has no values, or whose last value is a delete."""


class TombstoneGc(Component):
    kind = "sweep"

    def __init__(
        self,
        known: RepairState,
        timing: Timing,
        ready: AbstractSet[PartitionId],
        wall_ms: Callable[[], int],
        metrics: Metrics,
        may_collect: Callable[[], bool],
        first_round: int,
        safety_check: GcSafetyCheck,
        ttl_reaper: TtlReaper,
        is_restoring: Callable[[TableId], bool],
    ) -> None:
        """`may_collect` is true if GC is safe: durable writes survive a power loss, and no ring
        change or restore is running. `first_round` exceeds the rounds of earlier epochs and boots.
        """
        self._trees, self._in_sync, self._stable, self._writer = known
        self._timing, self._ready = timing, ready
        self._wall_ms, self._metrics, self._is_enabled = wall_ms, metrics, may_collect
        self._safety_check, self._ttl_reaper = safety_check, ttl_reaper
        self._is_restoring = is_restoring
        self._cleared: dict[TreeName, SeenVector] = {}
        """Trees that passed the safety check before the current round."""
        self._equal: dict[TreeName, set[NodeId]] = {}
        """Co-owners whose roots matched in the current round."""
        self._candidates: dict[TreeName, dict[ItemKey, Record]] = {}
        self._sweep = Sweep(self._trees, float(timing.exchange_interval_ms))
        self._sweep_ms: float | None = None
        self._round_ms: float | None = None
        self._round, self._losses = first_round, 0

    def pace(self, share: float) -> None:
        assert 0 < share <= 1, "share out of range"
        self._sweep.pause_ms = SWEEP_PAUSE_MS / share

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            StableVectorRequest: self._on_vector_request,
            StableVectorResponse: self._on_vector_response,
            GcSafetyRequest: lambda source, request, _: self._safety_check.on_request(
                source, request
            ),
            GcSafetyResponse: self._on_safety_response,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Run a sweep step or a round of vector exchange, whichever is due."""
        interval_ms = float(self._timing.exchange_interval_ms)
        if self._sweep_ms is None:
            self._sweep_ms = self._round_ms = now_ms + interval_ms
        if now_ms >= self._sweep_ms:
            self._sweep_ms = now_ms + self._sweep.step(partial(self._examine, up))
            damaged = islice(self._trees.damaged_keys, DAMAGED_AT_ONCE_MAX)
            return [
                *self._ttl_reaper.take_effects(),
                *(NeedsRepair(ItemKey(key)) for key in damaged),
            ]
        if self._round_ms is not None and now_ms >= self._round_ms:
            self._round_ms = now_ms + interval_ms
            return self._start_round(up, now_ms)
        if behind := self._stable.behind:
            self._stable.behind = set()
            return self._send_vectors(behind, up)
        return []

    def deadline(self) -> float | None:
        if self._sweep_ms is None or self._round_ms is None or self._stable.behind:
            return 0.0
        return min(self._sweep_ms, self._round_ms)

    def validate(self) -> None:
        assert self._count() <= CANDIDATES_MAX, "too many tombstones wait"

    def tables_changed(self) -> None:
        self._safety_check.tables_changed()

    def status(self, now_ms: float) -> dict[str, Any]:
        return {"tombstones_waiting": self._count()}

    def _examine(self, up: set[NodeId], key: ItemKey, record: bytes) -> None:
        if not self._is_restoring(table_of_key(key)):
            if record[-1] in _TOMBSTONE_LAST_BYTES:
                self._add_candidate(key, record)
            self._ttl_reaper.reap(key, record, up)

    def _add_candidate(self, key: ItemKey, data: bytes) -> None:
        """Track a tombstone if it is old enough and CANDIDATES_MAX allows."""
        name = self._trees.name_of(key)
        record = _decode_tombstone(data)
        if (
            record is None
            or not self._is_enabled()
            or name is None
            or self._count() >= CANDIDATES_MAX
        ):
            return
        if stamp_ms(newest_operation(record)) + self._timing.tombstone_age_ms <= self._wall_ms():
            self._candidates.setdefault(name, {})[key] = record

    def _count(self) -> int:
        return sum(map(len, self._candidates.values()))

    def _start_round(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Request proofs for the trees with candidates, and remove those already proven."""
        self._round, self._losses = self._round + 1, self._stable.losses
        self._cleared, self._equal = self._safety_check.cleared(), {}
        effects = self._send_vectors(self._ttl_reaper.start_round() | self._candidates.keys(), up)
        writers = {name: self._candidate_writers(name) for name in self._candidates}
        effects += self._safety_check.start_round(writers, up, self._round)
        for name in self._candidates:
            if not self._in_sync.co_owners_of(name) and self._is_enabled():
                self._add_local_dots(name, writers[name])  # a sole owner exchanges no vectors
            self._remove_stable(name)
        self._candidates = {
            name: candidates for name, candidates in self._candidates.items() if candidates
        }
        return effects

    def _send_vectors(self, names: AbstractSet[TreeName], up: set[NodeId]) -> list[Decision]:
        """Send each linked co-owner the roots and vectors of the shared trees among `names`."""
        effects: list[Decision] = []
        for peer in self._in_sync.co_owners():
            if peer in up:
                claims = [
                    self._build_claim(name) for name in self._in_sync.names(peer) if name in names
                ]
                for first in range(0, len(claims), CLAIMS_AT_ONCE_MAX):
                    batch = tuple(claims[first : first + CLAIMS_AT_ONCE_MAX])
                    effects.append(
                        Send(peer, StableVectorRequest(STABLE_VECTOR_REQUEST, self._round, batch))
                    )
        return effects

    def _build_claim(self, name: TreeName) -> StableVectorEntry:
        """Return a tree's root and vectors. A counter of 0 requests that writer's dots."""
        if not self._is_enabled():
            return (*name, self._root(name), {}, {})
        writers = self._candidate_writers(name)
        self._add_local_dots(name, writers)
        taken = {**writers, **self._stable.taken(name)}
        return (*name, self._root(name), taken, dict(self._stable.durable(name)))

    def _candidate_writers(self, name: TreeName) -> dict[Actor, int]:
        """Return a zero vector over the writers in the candidates' histories."""
        candidates = self._candidates.get(name, {}).values()
        return {actor: 0 for record in candidates for actor in record.history.vector}

    def _add_local_dots(self, name: TreeName, writers: SeenVector) -> None:
        """Add the dots of this node's incarnations and of non-owners to the seen vector.

        This requires a match with every co-owner since boot. If hints or former owners can exist,
        it also requires a match after the safety check.
        """
        if not self._safety_check.of(name):
            self._take_local_dots(name, writers, {})
        elif name in self._cleared and self._equal.get(name, set()).issuperset(
            self._in_sync.co_owners_of(name)
        ):
            self._take_local_dots(name, writers, self._cleared[name])

    def _take_local_dots(self, name: TreeName, writers: SeenVector, others: SeenVector) -> None:
        if name[0] in self._ready and self._in_sync.has_matched_all(name):
            me = self._writer
            local = {actor: ALL_DOTS for actor in writers if node_of(actor) == me.node}
            local[me.actor] = me.issued(name[0])
            self._stable.take(name, {**self._safety_check.gone(writers), **local, **others})

    def _on_safety_response(
        self, source: NodeId, response: GcSafetyResponse, now: Instant
    ) -> list[Decision]:
        if response.id == self._round:
            self._safety_check.on_response(source, response)
        return []

    def _on_vector_request(
        self, source: NodeId, request: StableVectorRequest, now: Instant
    ) -> list[Decision]:
        """Respond with the local vectors, and merge the co-owner's where the roots match."""
        answers: list[StableVectorEntry] = []
        for partition, n, root, taken, durable in request.claims:
            name = PartitionId(partition), n
            if not self._ttl_reaper.may_delete() or name not in self._in_sync.names(source):
                continue
            equal = root != 0 and self._root(name) == root
            if not self._is_enabled():
                answers.append((*name, root if equal else 0, {}, {}))
                continue
            self._add_local_dots(name, taken)
            local = dict(self._stable.taken(name)), dict(self._stable.durable(name))
            answers.append((*name, root if equal else 0, *local))
            self._stable.report(name, source, durable)
            if equal:
                self._stable.take(name, taken)
        return [
            Send(source, StableVectorResponse(STABLE_VECTOR_RESPONSE, request.id, tuple(answers)))
        ]

    def _on_vector_response(
        self, source: NodeId, response: StableVectorResponse, now: Instant
    ) -> list[Decision]:
        """Merge the co-owner's vectors where the roots matched and no record was lost since."""
        for partition, n, root, taken, durable in response.claims:
            name = PartitionId(partition), n
            if name not in self._in_sync.names(source):
                continue
            equal = root != 0 and (response.id, self._stable.losses) == (self._round, self._losses)
            if equal:
                matched = self._equal.setdefault(name, set())
                matched.add(source)
                if matched.issuperset(self._in_sync.co_owners_of(name)):
                    self._ttl_reaper.mark_matched(name)
            if self._is_enabled():
                self._stable.report(name, source, durable)
                if equal:
                    self._stable.take(name, taken)
                    self._add_local_dots(name, self._candidate_writers(name))
        return []

    def _root(self, name: TreeName) -> int:
        """Return a tree's root, or 0 if it is not built or the partition is not ready."""
        tree = self._trees.tree(name)
        if tree is None or name[0] not in self._ready:
            return 0
        return tree.hash(ROOT) or EMPTY_ROOT

    def _remove_stable(self, name: TreeName) -> None:
        """Delete the candidates that the stable vector covers, unless they have changed."""
        if self._trees.refusal() == MEMORY_FULL:
            return
        stable_vector = self._stable.stable_vector(name, self._in_sync.co_owners_of(name))
        candidates = self._candidates[name]
        for key, record in list(candidates.items()):
            if covers(stable_vector, record.history):
                del candidates[key]
                data = self._trees.held(key)
                if data is not None and _decode_tombstone(data) == record:
                    self._stable.record_removal(name, record)
                    self._trees.delete(key, None)
                    self._metrics.tombstones_removed += 1


def _decode_tombstone(data: bytes) -> Record | None:
    """Return the record if it is readable and has no live value."""
    try:
        record = decode_record(data)
    except CorruptData:
        return None
    return None if any(value.payload is not None for value in record.values) else record
