"""Tombstone GC. A tombstone is removed only with proof that every owner has had it.

  1. The due index yields the tombstones that are older than `tombstone_age_ms`.
  2. All members confirm that they have nothing to hand off for the partition (`safety_check`).
  3. Owners exchange Merkle roots and seen vectors, and merge the vectors if the roots match.
     Where they do not, a repair pass takes the place of the match (`pass_proofs`).
  4. An owner removes the tombstones that the stable vector covers (`stable_vectors`), and tells the
     others to do the same, so that their trees stay equal.

Steps 2 and 3 run only while the stable vector fails to cover a tombstone.

An unreachable member stops GC, and a metric counts the waiting tombstones. The minimum age only
keeps outcomes available for client retries; safety does not depend on it.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import batched, islice
from typing import Any

from dynamo.component import Component, Decision, Handler
from dynamo.due_job import DueJob, Place, Progress, Rows
from dynamo.errors import CorruptData
from dynamo.limits import Timing
from dynamo.merkle.tree import ROOT
from dynamo.messages.anti_entropy import (
    CLAIMS_AT_ONCE_MAX,
    STABLE_VECTOR_REQUEST,
    STABLE_VECTOR_RESPONSE,
    TOMBSTONES_COLLECTED,
    GcSafetyRequest,
    GcSafetyResponse,
    StableVectorEntry,
    StableVectorRequest,
    StableVectorResponse,
    TombstonesCollected,
)
from dynamo.messages.events import Broadcast, Send
from dynamo.metrics import Metrics
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import DIGEST_BYTES, decode_record, ends_with_payload
from dynamo.records.record import Record
from dynamo.records.restamping import newest_stamp
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.safety_check import GcSafetyCheck, node_of
from dynamo.repair.gc.stable_vectors import (
    ALL_DOTS,
    SeenVector,
    covers,
    merge_vectors,
)
from dynamo.repair.state import RepairState
from dynamo.ring.ring import Ring

EMPTY_ROOT = 1
"""Sent for an empty tree, because a root of 0 means that the tree is unavailable."""
REPAIRED_TREES = 4
"""The trees with waiting tombstones that a full node repairs at once. Raising it: GC frees space
sooner, but the disk reserve may run out before any tree is complete."""


class TombstoneGc(Component, DueJob):
    def __init__(
        self,
        known: RepairState,
        timing: Timing,
        ready: AbstractSet[PartitionId],
        wall_ms: Callable[[], int],
        metrics: Metrics,
        may_collect: Callable[[], bool],
        next_id: Callable[[], int],
        safety_check: GcSafetyCheck,
        ring: Ring,
        is_restoring: Callable[[TableId], bool],
    ) -> None:
        """`may_collect` is true if GC is safe: no ring change or restore is running.
        `next_id` numbers the rounds. No other safety check has its ids, in any epoch or boot.
        """
        self._trees, self._in_sync, self._stable, self._writer = known
        self._timing, self._ready = timing, ready
        self._wall_ms, self._metrics, self._is_enabled = wall_ms, metrics, may_collect
        self._safety_check = safety_check
        self._ring = ring
        self._is_restoring = is_restoring
        self._cleared: dict[TreeName, SeenVector] = {}
        """Trees that passed the safety check before the current round."""
        self._equal: dict[TreeName, set[NodeId]] = {}
        """Co-owners whose roots matched in the current round."""
        self._candidates: dict[TreeName, dict[Actor, int]] = {}
        """The trees of this round, each with a zero vector over its waiting tombstones' writers."""
        self._uncovered: dict[TreeName, dict[Actor, int]] = {}
        """The same for the next round."""
        self._round_ms: float | None = None
        self._next_id = next_id
        self._round, self._losses = next_id(), 0

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            StableVectorRequest: self._on_vector_request,
            StableVectorResponse: self._on_vector_response,
            GcSafetyRequest: lambda source, request, now: self._safety_check.on_request(
                source, request, now.monotonic_ms
            ),
            GcSafetyResponse: self._on_safety_response,
            TombstonesCollected: self._on_collected,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Run a round of vector exchange, if one is due."""
        interval_ms = float(self._timing.exchange_interval_ms)
        if self._round_ms is None:
            self._round_ms = now_ms + interval_ms
        if now_ms >= self._round_ms:
            self._round_ms = now_ms + interval_ms
            return self._start_round(up, now_ms)
        if self._safety_check.has_unanswered():
            return [*self._safety_check.continue_answers(now_ms)]
        if behind := self._stable.behind:
            self._stable.behind = set()
            return self._send_vectors(behind, up)
        return []

    def deadline(self) -> float | None:
        is_due = self._stable.behind or self._safety_check.has_unanswered()
        return 0.0 if self._round_ms is None or is_due else self._round_ms

    def tables_changed(self) -> None:
        self._safety_check.tables_changed()

    def find_cutoff_ms(self) -> int:
        return self._wall_ms() - self._timing.tombstone_age_ms

    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        owners = self._ring.preference_list(place.partition, self._trees.copies[place.table])
        if not self._is_enabled() or self._is_restoring(place.table):
            return None
        return 0 if owners[0] == self._writer.node else self._timing.exchange_interval_ms // 2

    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        """Remove the tombstones that the stable vector covers, and seek proof for the others."""
        name = place.partition, self._trees.copies[place.table]
        co_owners = self._in_sync.co_owners_of(name)
        stable = self._stable.stable_vector(name, co_owners)
        covered: Rows = []
        blocked: list[ItemKey] = []
        floor = 0
        for key, data in rows:
            if (record := _decode_tombstone(data)) is None:
                continue
            if covers(stable, record.history):
                covered.append((key, data[:DIGEST_BYTES]))
                floor = max(floor, newest_stamp(record))
            else:
                blocked.append(key)
                self._uncovered.setdefault(name, {}).update(dict.fromkeys(record.history.vector, 0))
        if blocked and not co_owners:  # a sole owner exchanges no vectors
            self._add_local_dots(name, self._uncovered[name])
        self._remove(name, floor, [key for key, _ in covered])
        peers = tuple([node for node in co_owners if node in up])
        notice = TombstonesCollected(TOMBSTONES_COLLECTED, *name, dict(stable), floor, (*covered,))
        return Progress([Broadcast(peers, notice)] if covered and peers else [], blocked=blocked)

    def _on_collected(
        self, source: NodeId, notice: TombstonesCollected, now: Instant
    ) -> list[Decision]:
        """Remove identical tombstones, unless the local vector was reset since it was reported."""
        name, trees = (notice.partition, notice.n), self._trees
        if not (self._is_enabled() and self._in_sync.is_shared(source, name)):
            return []
        durable = self._stable.durable(name)
        if merge_vectors(durable, notice.stable) is not durable or trees.refusal() == MEMORY_FULL:
            return []
        keys = [
            key
            for key, digest in notice.items
            if trees.covers(name, key)
            and (data := trees.held(key)) is not None
            and data[:DIGEST_BYTES] == digest
            and not ends_with_payload(data)
        ]
        self._remove(name, notice.floor, keys)
        if keys and not notice.stable:
            self._stable.behind.add(name)
        return []

    def _remove(self, name: TreeName, floor: int, keys: list[ItemKey]) -> None:
        self._stable.learn([(*name, floor)])
        for key in keys:
            self._trees.delete(key, None)
        self._metrics.tombstones_removed += len(keys)

    def _start_round(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Request proofs for the trees in which a tombstone was not covered."""
        self._round, self._losses = self._next_id(), self._stable.losses
        self._cleared, self._equal = self._safety_check.cleared(), {}
        for name, lost in self._stable.take_renewals(partial(self._can_prove, up)).items():
            self._uncovered.setdefault(name, {}).update(lost)
        self._candidates = {
            name: self._candidate_writers(name) | writers
            for name, writers in self._uncovered.items()
        }
        self._uncovered = {}
        self._allow_repairs(up)
        effects = self._send_vectors(self._candidates.keys(), up)
        return effects + self._safety_check.start_round(self._candidates, up, self._round)

    def _allow_repairs(self, up: set[NodeId]) -> None:
        """Let a full disk take the writes that it refused, without which there is no proof.

        Partitions take their turns in order. Full co-owners thus agree, and hints arrive that way.
        """
        provable = filter(partial(self._can_prove, up), sorted(self._candidates))
        first = [partition for partition, _ in islice(provable, REPAIRED_TREES)]
        self._trees.gc_repairs_through = max(first, default=-1)

    def _can_prove(self, up: set[NodeId], name: TreeName) -> bool:
        co_owners = self._in_sync.co_owners_of(name)
        is_linked = bool(co_owners) and up.issuperset([*co_owners, *self._safety_check.of(name)])
        return is_linked and name[0] in self._ready and self._is_enabled()

    def _send_vectors(self, names: AbstractSet[TreeName], up: set[NodeId]) -> list[Decision]:
        """Send each linked co-owner the roots and vectors of the shared trees among `names`."""
        effects: list[Decision] = []
        for peer in self._in_sync.co_owners():
            if peer in up:
                claims = [
                    self._build_claim(name) for name in self._in_sync.names(peer) if name in names
                ]
                for batch in batched(claims, CLAIMS_AT_ONCE_MAX, strict=False):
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
        return self._candidates.get(name, {})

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
            if not self._is_enabled() or not self._in_sync.is_shared(source, name):
                continue
            equal = root != 0 and self._root(name) == root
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
            if not self._in_sync.is_shared(source, name):
                continue
            equal = root != 0 and (response.id, self._stable.losses) == (self._round, self._losses)
            if equal:
                self._equal.setdefault(name, set()).add(source)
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


def _decode_tombstone(data: bytes) -> Record | None:
    """Return the record if it is readable and has no live value."""
    try:
        record = decode_record(data)
    except CorruptData:
        return None
    return None if any(value.payload is not None for value in record.values) else record
