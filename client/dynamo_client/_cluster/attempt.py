"""One message to one node: its slot, its failover timer, and what its result says of the node.

Invariant: an attempt frees each of its slots exactly once, however it ends. Which node gets an
attempt, and what follows its result, is the policy of its call.
"""

from collections.abc import Callable

from dynamo.errors import Failure
from dynamo.operations.refusals import find_rule
from dynamo.reasons import Reason
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.failover_timer import FailoverTerms, FailoverTimer
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router


class Attempt:
    """Create it when the message is sent."""

    slots: int = 1
    due_ms: float = 0.0
    """When to call `should_fail_over` next."""
    timed_from_ms: float = 0.0
    _timer: FailoverTimer | None = None

    def __init__(
        self, peer: Peer, now_ms: float, distance_ms: float = 0.0, is_write: bool = False
    ) -> None:
        """`distance_ms` is what other regions add to a coordinator's latency."""
        self.peer = peer
        self.sent_ms = now_ms
        self.distance_ms = distance_ms
        self.is_write = is_write
        peer.record_request(now_ms)
        if is_write and peer.refusal_ms:
            peer.record_write_attempt(now_ms)

    def add_slots(self, count: int) -> None:
        """Count further writes in the message, which the node answers one by one."""
        self.slots += count
        self.peer.in_flight += count

    def record_read(self, now_ms: float) -> float:
        """End a read that the node has answered. Return its latency, by which nodes are ranked."""
        self.slots, took_ms = 0, now_ms - self.sent_ms
        self.peer.record_response(took_ms)
        return took_ms

    def record_success(self, calls: Calls, now_ms: float) -> None:
        """End an attempt that a coordinator has served."""
        peer, took_ms = self.peer, max(now_ms - self.sent_ms - self.distance_ms, 0.0)
        if self.is_write or self.distance_ms:  # the time says little about this node's reads
            self.slots = 0
            peer.release_slot()
        else:
            self.record_read(now_ms)
        if self.is_write:
            peer.record_write_success()
            peer.record_progress(now_ms, took_ms)
        calls.record_latency(peer, took_ms)

    def record_part(self, is_served: bool, now_ms: float) -> None:
        """Free the slot of one of several writes, and restart the timer."""
        self.slots -= 1
        self._timer, self.timed_from_ms = None, now_ms
        self.peer.release_slot()
        if is_served:
            self.peer.record_progress(now_ms, now_ms - self.sent_ms - self.distance_ms)

    def release(self) -> None:
        """End the attempt without a sample of the node's latency."""
        for _ in range(self.slots):
            self.peer.release_slot()
        self.slots = 0

    def abandon_read(self, now_ms: float) -> None:
        """End a read that has no answer yet, and so shows how slow the node is at least."""
        self.slots = 0
        self.peer.release_slot(now_ms - self.sent_ms)

    def restart_timer(self, now_ms: float) -> None:
        """Give the node its whole time again, usually because it has made progress."""
        self._timer, self.timed_from_ms = None, now_ms

    def should_fail_over(
        self,
        router: Router,
        alternative: Peer | None,
        get_terms: Callable[[Attempt], FailoverTerms],
        now_ms: float,
    ) -> bool:
        """Apply `FailoverTimer`'s rule. Most attempts end before they need a timer or its terms."""
        timer = self._timer
        if timer is None:
            since_ms = max(self.sent_ms, self.timed_from_ms)
            timer = self._timer = FailoverTimer(router, self.peer, since_ms, get_terms(self))
        is_due = timer.should_fail_over(alternative, now_ms)
        self.due_ms = timer.due_ms
        return is_due


def record_refusal(
    router: Router, peer: Peer, failure: Failure, is_write: bool, now_ms: float
) -> None:
    """Draw the conclusions about a node that `dynamo.operations.refusals` lists."""
    rule = find_rule(failure)
    if is_write and rule.avoids:
        peer.record_write_rejection(now_ms, failure.retry_after_ms)
        if failure.reason is Reason.STAMP_AHEAD:
            router.recheck_clock()
    if rule.probes:
        router.slow_nodes.watch(peer)
