"""A write that cannot be repeated once it may have been applied, such as a counter's increment.

    probe the owners in turn ─▶ send to the first that passes ─▶ wait for that node alone

If no owner passes, the write is sent all the same, since a minority may accept it.
See design/requests.md#slow-nodes.
"""

from math import inf

from dynamo.model.outliers import compute_slow_ms
from dynamo.model.types import NodeId
from dynamo_client._cluster.attempt import Attempt
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import pick_available
from dynamo_client._requests.coordinated import PAUSE_MS, CoordinatedCall


class UnrepeatableCall(CoordinatedCall):
    _probed: tuple[NodeId, ...] = ()
    """The owners that have not passed their probe yet."""
    _awaited: Peer | None = None
    """The owner whose probe the current pause waits for."""

    def advance(self, now_ms: float) -> None:
        if not self._attempts.is_open or now_ms >= self.deadline_ms:
            super().advance(now_ms)
        elif not self._attempts.pending:
            self._fail(None)

    def _dispatch(self, peer: Peer, now_ms: float) -> None:
        tried, owners = self._attempts.tried, self._owners
        untested = pick_available(owners, [*tried, *self._probed], now_ms, to_write=True)
        has_choice = sum([owner.link is not None for owner in owners]) > 1
        if untested is None and tried and self._attempts.is_refusal_transient:
            self._probed, self._awaited = (), None
            self._pause_until(now_ms + PAUSE_MS)
        elif untested is None or now_ms < untested.fit_until_ms or not has_choice:
            self._probed, self._awaited, self._resume_ms = (), None, inf
            self._send(untested or peer, now_ms)
        else:
            self._probe(untested, now_ms)

    def _probe(self, peer: Peer, now_ms: float) -> None:
        """Several late probes suggest that all nodes are slow, so each gets longer."""
        self._probed, self._awaited = (*self._probed, peer.node), peer
        left_ms = (self.deadline_ms - now_ms) / len(self._owners)
        wait_ms = len(self._probed) * self._calls.compute_failover_delay_ms(left_ms)
        self._pause_until(now_ms + wait_ms + peer.rtt_ms)
        self._router.slow_nodes.check(peer, self._on_probed)

    def _on_probed(self, peer: Peer, is_fit: bool) -> None:
        if self.future.done() or self._awaited is None or peer.node not in self._probed:
            return
        if is_fit:
            self._probed = tuple([node for node in self._probed if node != peer.node])
            self._awaited, self._resume_ms = None, inf
            self.advance(self._calls.now_ms())
        elif peer is self._awaited:
            self._resume(self._calls.now_ms())

    def _resume(self, now_ms: float) -> None:
        if self._awaited is None:
            super()._resume(now_ms)
            return
        self._router.slow_nodes.watch(self._awaited)
        self._awaited, self._resume_ms = None, inf
        self.advance(now_ms)

    def _compute_patience_ms(self, now_ms: float) -> float:
        return compute_slow_ms(self._calls.median_ms, 0.0) + self._wan_ms

    def _check_attempt(self, attempt: Attempt, now_ms: float) -> None:
        """The write cannot leave, but later ones can avoid the node."""
        self._router.slow_nodes.watch(attempt.peer)
        attempt.due_ms = now_ms + self._compute_patience_ms(now_ms)

    def _succeed(self, peer: Peer, response: object, now_ms: float) -> None:
        peer.record_fitness(now_ms)
        super()._succeed(peer, response, now_ms)
