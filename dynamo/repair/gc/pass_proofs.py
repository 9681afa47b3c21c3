"""Tombstone GC where Merkle roots do not match.

Roots rarely match across a WAN or in a hot partition, because writes are always in flight. A repair
pass proves what a match is needed for: that this node has everything a co-owner had at the time
when the pass began. So

  - a co-owner's seen vector is adopted as it was at the start of a completed pass, and
  - a safety check counts once a pass with every co-owner has begun after it.

Without regions, a match is cheaper and usually happens, so a pass follows only mismatches.

See design/repair.md#tombstone-gc and design/regions.md#residency.
"""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Any

from dynamo.component import Decision
from dynamo.messages.anti_entropy import (
    GcSafetyResponse,
    StableVectorEntry,
    StableVectorRequest,
    StableVectorResponse,
)
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.stable_vectors import SeenVector, merge_vectors
from dynamo.repair.gc.tombstones import TombstoneGc
from dynamo.repair.passes.service import Passes

MISMATCHES_BEFORE_PASS = 2
"""Raising it delays GC in hot partitions; lowering it causes passes after chance mismatches."""


class TombstoneGcWithPasses(TombstoneGc):
    def __init__(self, passes: Passes, *arguments: Any, **options: Any) -> None:
        """The other arguments are those of `TombstoneGc`."""
        super().__init__(*arguments, **options)
        self._passes, passes.on_vector = passes, self._adopt
        self._up: set[NodeId] = set()
        self._confirmed: dict[TreeName, tuple[float, SeenVector]] = {}
        """Safety checks that wait for passes: their time, and the non-owners' dots."""
        self._mismatches: dict[tuple[NodeId, TreeName], int] = {}
        """How often in a row a co-owner's root has differed from the local one."""

    def _start_round(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._up = up
        self._use_matches()
        effects = super()._start_round(up, now_ms)
        for name in self._candidates:
            since_ms = self._confirmed[name][0] if name in self._confirmed else 0.0
            self._request_passes(name, 0.0 if self._ring.regions else since_ms, up)
        return effects

    def _on_safety_response(
        self, source: NodeId, response: GcSafetyResponse, now: Instant
    ) -> list[Decision]:
        effects = super()._on_safety_response(source, response, now)
        names = [(PartitionId(partition), n) for partition, n, _ in response.places]
        for name, dots in self._safety_check.cleared(names).items():
            if name in self._candidates and name not in self._confirmed:
                self._confirmed[name] = now.monotonic_ms, dots
                self._request_passes(name, now.monotonic_ms, self._up)
        return effects

    def _use_matches(self) -> None:
        """Finish the safety checks that every co-owner has matched since."""
        for name, (since_ms, dots) in list(self._confirmed.items()):
            if not self._list_unmatched(name, since_ms):
                del self._confirmed[name]
                if self._is_enabled():
                    self._take_local_dots(name, self._candidate_writers(name), dots)

    def _list_unmatched(self, name: TreeName, since_ms: float) -> list[NodeId]:
        """Only this node's passes have a known start: a peer's hashes predate their arrival."""
        passed_ms = self._passes.passed_ms
        return [
            peer
            for peer in self._in_sync.co_owners_of(name)
            if self._in_sync.matched_ms(peer, name) <= since_ms
            or passed_ms.get((peer, name), 0.0) < since_ms
        ]

    def _request_passes(self, name: TreeName, since_ms: float, up: set[NodeId]) -> None:
        """Nothing is requested while an owner is away, because nothing could be removed."""
        if up.issuperset(self._in_sync.co_owners_of(name)):
            for peer in self._list_unmatched(name, since_ms):
                if any(self._needs_pass(each, name) for each in self._in_sync.co_owners_of(name)):
                    self._passes.request(peer, [name])

    def _needs_pass(self, peer: NodeId, name: TreeName) -> bool:
        is_busy = self._mismatches.get((peer, name), 0) >= MISMATCHES_BEFORE_PASS
        return bool(self._ring.regions) or is_busy

    def _send_vectors(self, names: AbstractSet[TreeName], up: set[NodeId]) -> list[Decision]:
        """Send nothing for a tree with an unreachable owner, which may be away for weeks."""
        reachable = {name for name in names if up.issuperset(self._in_sync.co_owners_of(name))}
        return super()._send_vectors(reachable, up)

    def _on_vector_request(
        self, source: NodeId, request: StableVectorRequest, now: Instant
    ) -> list[Decision]:
        effects = super()._on_vector_request(source, request, now)
        self._request_vectors(source, request.claims)
        return effects

    def _on_vector_response(
        self, source: NodeId, response: StableVectorResponse, now: Instant
    ) -> list[Decision]:
        effects = super()._on_vector_response(source, response, now)
        self._request_vectors(source, response.claims)
        return effects

    def _request_vectors(self, peer: NodeId, claims: Iterable[StableVectorEntry]) -> None:
        """Start a pass for each vector that could not be adopted, because the roots differed."""
        for partition, n, root, theirs, _ in claims:
            name = partition, n
            if self._is_enabled() and self._in_sync.is_shared(peer, name):
                count = self._mismatches.pop((peer, name), 0)
                if root != self._root(name):
                    self._mismatches[peer, name] = count + 1
                mine = self._stable.taken(name)
                if merge_vectors(mine, theirs) is not mine and self._needs_pass(peer, name):
                    self._passes.request(peer, [name], vectors=True)

    def _adopt(self, name: TreeName, seen: SeenVector) -> None:
        if self._is_enabled():
            self._stable.take(name, seen)
