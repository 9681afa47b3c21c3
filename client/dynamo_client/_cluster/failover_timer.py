"""The rule that decides when an unanswered request goes to the next owner.

    half of the delay ─▶ probe the node and its alternative
    the delay ─────────▶ only the alternative has made progress ─▶ fail over
                         the node has made progress ─────────────▶ probe again, half as often
    the timeout ───────▶ fail over even from a node that makes progress

The delay follows the measured latency (`Calls.compute_failover_delay_ms`). Progress is a passed
probe or an acknowledged write. The probes tell a stalled node from a request that is slow by
itself, such as a large or contended one, and from an overload or a pause of the client. Repeating
those requests would only add work, or start a second Paxos proposer.

Invariants:

- A request does not leave a responding node for one that has meanwhile been about as slow.
- A failover spends `Calls.failovers`. It may overdraw it to leave a node that is ejected, has
  long been silent, or still stalls after half of the request's time. An empty budget therefore
  fails no request. It is not free, since overloaded nodes look like that.
- Even with an empty budget, a few single requests a second leave a stalled node. One retry makes a
  busy item keep the ids of the writes that are still waiting (`is_after_retry`).

See design/retries.md#failover.
"""

from math import inf
from typing import Final, NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.model.table_config import TableConfig
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router

SPEEDUP_MIN: Final = 3.0
"""A request first waits this many times the alternative's latest latency. Raising it delays
failover on a busy cluster; lowering it moves requests between the queues of an overloaded one."""
ITEM_ALLOWANCE_MS: Final = 1.0
BYTE_ALLOWANCE_MS: Final = 1 / (32 << 10)
"""The shortest delay for each item of a batch and each byte written, which a probe waits behind.
Raising them lets a frozen node delay batches longer; lowering them repeats large ones in vain."""
CHANGE_ALLOWANCE_MS: Final = 4.0
"""The same for each change of a document, which its coordinator compares with every entry."""
QUEUED_TIMEOUT_MS = 2000.0
"""The timeout of a batch, or of a strong write behind many others. Raising it lets a lost request
wait longer; lowering it repeats work that a busy node is about to finish."""
STRONG_QUEUE_MIN: Final = 64
"""With more of a client's requests at a node, a strong write may wait for several Paxos rounds."""


class FailoverTerms(NamedTuple):
    """What the rule needs to know about a request."""

    deadline_ms: float
    allowance_ms: float
    """The time that the request's distance adds."""
    size_ms: float = 0.0
    """The shortest delay for its size. It is not added, because the measured latency of a client
    that sends such requests includes their size."""
    may_leave_early: bool = True
    """If not, the delay is the timeout; see `is_early_retry_safe`."""
    may_be_queued: bool = False
    """Whether it may wait long at a healthy node, where a failover would waste work."""
    requests: int = 1
    """The number of callers' requests that a failover repeats."""


class FailoverTimer:
    """Times one `Attempt`."""

    def __init__(self, router: Router, peer: Peer, sent_ms: float, terms: FailoverTerms) -> None:
        deadline_ms, allowance_ms, size_ms, may_leave_early, may_be_queued, requests = terms
        calls, left_ms = router.calls, deadline_ms - sent_ms
        timeout_ms = calls.compute_failover_timeout_ms(left_ms)
        delay_ms = calls.compute_failover_delay_ms(left_ms) if may_leave_early else timeout_ms
        if may_be_queued:
            timeout_ms = max(timeout_ms, min(left_ms / 2, QUEUED_TIMEOUT_MS))
        self.peer = peer
        self._router = router
        self._requests = requests
        self.sent_ms = sent_ms
        self._half_time_ms = left_ms / 2
        self._silence_ms = max(peer.suspect_after_ms, calls.compute_failover_delay_ms(left_ms))
        """A shorter silence is no sign of a fault: the nodes of a busy cluster pause so long."""
        self._timeout_ms = timeout_ms + size_ms + allowance_ms
        self._interval_ms = (max(delay_ms, size_ms) + allowance_ms) / 2
        self._probed_ms = inf
        self.due_ms = sent_ms + self._interval_ms
        """When to call `should_fail_over` next."""

    def should_fail_over(self, alternative: Peer | None, now_ms: float) -> bool:
        """Return whether to send the request to `alternative` now. If so, it has been charged."""
        if now_ms < self.due_ms:
            return False
        timeout_at_ms = self.sent_ms + self._timeout_ms
        if alternative is not None:
            is_stalled = self._is_overtaken_by(alternative, now_ms)
            is_due = is_stalled or now_ms >= timeout_at_ms
            if is_due and not self._is_as_slow(alternative, now_ms):
                self._router.slow_nodes.watch(self.peer)
                if self._charge(alternative, is_stalled, now_ms):
                    if is_stalled:
                        self.peer.record_stall(now_ms)
                    return True
            self._probe(alternative, now_ms)
        self.due_ms = now_ms + self._interval_ms
        if now_ms < timeout_at_ms:
            self.due_ms = min(self.due_ms, timeout_at_ms)
        return False

    def _is_overtaken_by(self, alternative: Peer, now_ms: float) -> bool:
        if alternative.is_silent(now_ms) or alternative.rejects_writes(now_ms):
            return False
        return self.peer.progress_ms < self._probed_ms <= alternative.progress_ms

    def _is_frozen(self, now_ms: float) -> bool:
        return 0 < self.peer.waiting_since_ms <= now_ms - self._half_time_ms

    def _is_as_slow(self, alternative: Peer, now_ms: float) -> bool:
        if self._is_frozen(now_ms):
            return False  # Even a slow node is better than a frozen one.
        is_current = alternative.progress_ms >= self.sent_ms
        return is_current and now_ms - self.sent_ms < SPEEDUP_MIN * alternative.progress_took_ms

    def _probe(self, alternative: Peer, now_ms: float) -> None:
        """Begin a new comparison once the node has passed the previous one."""
        has_passed = self.peer.progress_ms >= self._probed_ms
        if has_passed:
            self._interval_ms = min(2 * self._interval_ms, self._timeout_ms / 2)
        if has_passed or self._probed_ms == inf:
            self._probed_ms = now_ms
            self._router.slow_nodes.check(self.peer)
        if alternative.progress_ms < self._probed_ms:  # it may differ from the last call's
            self._router.slow_nodes.check(alternative)

    def _charge(self, alternative: Peer, is_stalled: bool, now_ms: float) -> bool:
        peer, calls = self.peer, self._router.calls
        is_down = peer.is_ejected or 0 < peer.waiting_since_ms < now_ms - self._silence_ms
        is_late = is_stalled and now_ms >= self.sent_ms + self._half_time_ms
        if self._is_frozen(now_ms) or ((is_down or is_late) and not alternative.is_suspect(now_ms)):
            calls.failovers.borrow(self._requests)
        elif is_stalled and self._requests == 1:
            if not calls.failovers.spend_or_probe(now_ms):
                return False
        elif not calls.failovers.spend(self._requests):
            return False
        calls.hedging.hedges += 1
        return True


def compute_write_allowance_ms(table: TableConfig, payload: bytes | None) -> float:
    """Return the `size_ms` of a put."""
    bytes_ms = BYTE_ALLOWANCE_MS * len(payload or b"")
    if table.conflict_rule != "crdt" or payload is None:
        return bytes_ms
    from dynamo.crdt.entries import decode_changes  # imported late: only documents need it

    try:
        return bytes_ms + CHANGE_ALLOWANCE_MS * len(decode_changes(payload))
    except InvalidRequest:  # the coordinator reports it
        return bytes_ms


def may_wait_for_rounds(table: TableConfig, peer: Peer) -> bool:
    """Return whether a request may be in a proposer's queue, which a second proposer would slow."""
    return table.conflict_rule == "strong" and peer.in_flight > STRONG_QUEUE_MIN


def could_outlive_ttl(table: TableConfig, ttl_ms: int, left_ms: float) -> bool:
    """Return whether a put's late copy could arrive after the value has expired, and revive it."""
    return 0 < (ttl_ms or table.ttl_ms) <= left_ms


def is_early_retry_safe(router: Router) -> bool:
    """Return whether the owners make a write's late copy harmless.

    With regions, two attempts might be merged only after their id is forgotten.
    """
    return not router.view.ring.regions
