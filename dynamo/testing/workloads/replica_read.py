"""A client-side quorum read: R owners, plus one more if they are slow or refuse.

The first owner returns its record and the others a digest. The production `QuorumRead` counts them.
"""

from collections.abc import Callable
from typing import Any

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.messages.kv import (
    DIGEST_ONLY,
    REPLICA_DIGEST,
    REPLICA_GET,
    REPLICA_RECORD,
    ReplicaGet,
)
from dynamo.model.types import ItemKey, NodeId
from dynamo.ring.quorums import OwnerQuorum
from dynamo.testing.cluster.world import World
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls

HEDGE_MS = 30.0


class ReplicaRead:
    """Calls `done` with the completed quorum, or None on failure."""

    def __init__(
        self,
        world: World,
        calls: Calls,
        key: ItemKey,
        owners: list[NodeId],
        r: OwnerQuorum,
        timeout_ms: float,
        is_current: Callable[[], bool],
        done: Callable[[QuorumRead | None], None],
    ) -> None:
        """Try `owners` from last to first while `is_current()`; a quorum cannot span two rings."""
        self._world, self._calls, self._key = world, calls, key
        self._candidates, self._timeout_ms, self._done = owners[::-1], timeout_ms, done
        self._quorum, self._is_current = QuorumRead(r), is_current
        self._finished = False

    def begin(self) -> None:
        self._ask_more()
        self._world.at(HEDGE_MS, self._hedge)

    def _ask_more(self) -> None:
        missing, is_first_round = self._quorum.select(self._candidates), not self._quorum.asked
        if missing > len(self._candidates) or not self._is_current():
            self._finish(None)
        for _ in range(0 if self._finished else missing):
            self._ask_next(DIGEST_ONLY if is_first_round and self._quorum.asked else None)

    def _hedge(self) -> None:
        if not self._finished and self._candidates and self._is_current():
            for _ in self._candidates[: self._quorum.quorum.hedge_width]:
                self._ask_next(None)

    def _ask_next(self, known: bytes | None) -> None:
        node = self._candidates.pop(0)
        self._quorum.ask(node)
        self._ask(node, known)

    def _ask(self, node: NodeId, known: bytes | None) -> None:
        request = ReplicaGet(REPLICA_GET, self._calls.next_id(), self._key, known)
        self._calls.call(
            node, request, lambda response: self._on_response(node, response), self._timeout_ms
        )

    def _on_response(self, node: NodeId, response: Any) -> None:
        if self._finished:
            return
        quorum = self._quorum
        if response in (LOST, UNREACHABLE) or response.kind not in (REPLICA_RECORD, REPLICA_DIGEST):
            quorum.refuse(node, "no answer")
            self._ask_more()
            return
        if response.kind == REPLICA_RECORD:
            complete = quorum.answer(node, response.record)
        else:
            complete = quorum.answer_digest(node, response.digest)
        if complete:
            self._compare_digests()

    def _compare_digests(self) -> None:
        """Fetch the record from every replica whose digest differs."""
        others = self._quorum.settle()
        if self._quorum.reached:
            self._finish(self._quorum)
        elif not self._is_current():
            self._finish(None)
        else:
            for node in others:
                self._ask(node, None)

    def _finish(self, quorum: QuorumRead | None) -> None:
        self._finished = True
        self._done(quorum)
