"""The I/O-free retry policy for a request that is sent to one coordinator after another.

`refusals` has the rule for each kind of failure. END becomes WAIT while another attempt is pending.
Hedging, backoff and the retry budget are the caller's job.

Every attempt of a write carries the same operation id. The write's outcome is *open* once an
attempt may have reached a node without being definitely rejected. From then on its retries are
marked and its failures are `unknown`. Callers without `Attempts` use `mark_retry` and `keep_open`.
"""

from enum import IntEnum
from typing import Any, Final

from dynamo.errors import UNREACHABLE, Code, Failure
from dynamo.messages.batch import BatchPut, BatchResponse
from dynamo.messages.kv import Failed, Put
from dynamo.messages.strong import StrongExpire, StrongIncrement, StrongPop, StrongPut, StrongTouch
from dynamo.model.types import NodeId
from dynamo.operations.refusals import (
    CUT_OFF,
    NO_QUORUM,
    NOT_SERVING,
    RECONNECTING,
    WRONG_RING,
    Rule,
    Then,
    find_rule,
)

MARGIN_MS: Final = 15.0
"""Subtracted from the timeout sent to a node, so that its more detailed failure arrives before the
client's own deadline."""


class RetryStep(IntEnum):
    """Retry on another node, retry after a pause, wait for a pending attempt, or fail."""

    ELSEWHERE = 1
    LATER = 2
    WAIT = 3
    END = 4


class Attempts:
    """The retry state of one request."""

    __slots__ = (
        "_has_awaited_links",
        "_is_ring_changing",
        "_open",
        "causes",
        "failure",
        "is_write",
        "pending",
        "rule",
        "tried",
    )

    def __init__(self, is_write: bool, is_open: bool = False) -> None:
        self.is_write = is_write
        self.pending: list[NodeId] = []
        """Nodes that have not responded yet."""
        self.tried: list[NodeId] = []
        """Nodes tried in the current round."""
        self.causes: list[tuple[str, str]] = []
        """(node, reason) for each lost attempt."""
        self.failure: Failure | None = None
        """The most recent failure response."""
        self.rule = NOT_SERVING
        """The rule for that failure. Without one, no owner can be asked."""
        self._open = is_open
        self._has_awaited_links = False
        self._is_ring_changing = False
        """If so, a missed quorum may only mean that a new owner is not yet linked to the others."""

    @property
    def is_open(self) -> bool:
        """Whether a write may have been applied."""
        return self.is_write and (self._open or bool(self.pending))

    @property
    def is_refusal_transient(self) -> bool:
        """Whether the nodes that have refused are worth asking again."""
        return self.rule.then is Then.WAIT_FREE or self.rule.then is Then.WAIT_FOR_BUDGET

    def is_only(self, node: NodeId) -> bool:
        """Return whether the attempt at `node` is the only one that can take effect."""
        return not self._open and self.pending == [node]

    def sent(self, node: NodeId) -> None:
        """Record an attempt."""
        if node in self.pending:  # the two responses will be indistinguishable
            self._open = True
        else:
            self.pending.append(node)
        self.tried.append(node)

    def answered(self, node: NodeId) -> None:
        """Record that the attempt at `node` is no longer pending."""
        if node in self.pending:
            self.pending.remove(node)

    def refused(
        self, node: NodeId, failure: Failure, others: list[NodeId], rule: Rule | None = None
    ) -> RetryStep:
        """Record a failure response. `others` are the connected owners not yet tried."""
        self.answered(node)
        self.failure = failure
        self._open |= failure.unknown
        rule = rule or find_rule(failure)
        if rule is WRONG_RING:
            self._is_ring_changing = True
        elif rule is NO_QUORUM:
            rule = self._explain_missed_quorum(failure, others)
        self.rule = rule
        if rule.leaves and others:
            return RetryStep.ELSEWHERE
        if rule.then is not Then.FAIL:
            return RetryStep.LATER
        return RetryStep.WAIT if self.pending else RetryStep.END

    def _explain_missed_quorum(self, failure: Failure, others: list[NodeId]) -> Rule:
        if self._is_ring_changing:
            self._is_ring_changing = bool(others)
            return WRONG_RING
        reachable = others + self.tried
        causes = [cause for name, cause in failure.causes if name in reachable]
        if not causes:
            return NO_QUORUM
        if others or UNREACHABLE not in causes or self._has_awaited_links:
            return CUT_OFF
        self._has_awaited_links = True
        return RECONNECTING

    def lost(self, node: NodeId, reason: str) -> RetryStep:
        """Record that the connection to `node` was lost with its pending attempt."""
        if node not in self.pending:
            return RetryStep.WAIT
        self.pending.remove(node)
        if node in self.tried:  # otherwise the attempt is from an earlier round
            self.tried.remove(node)
        self.causes.append((node, reason))
        self._open = True
        return RetryStep.ELSEWHERE

    def verdict(self, failure: Failure | None) -> Failure:
        """Return `failure` or the latest one, with `unknown` set for open writes."""
        failure = failure or self.failure
        if failure is None:
            failure = Failure(Code.NOT_SERVING, "no coordinator answered")
        listed = {node for node, _ in failure.causes}
        causes = (*failure.causes, *(cause for cause in self.causes if cause[0] not in listed))
        return failure._replace(causes=causes, unknown=self.is_open)


def mark_retry(request: Any, is_open: bool) -> Any:
    """Return a request, or one write of a `BatchPut`, in the form in which it is sent again."""
    if not is_open:
        return request
    if type(request) is tuple:
        key, sort_key, context, payload, operation, _, ttl_ms = request
        return key, sort_key, context, payload, operation, True, ttl_ms
    if type(request) is BatchPut:
        return request._replace(writes=tuple([mark_retry(each, True) for each in request.writes]))
    has_flag = type(request) in (
        Put,
        StrongPut,
        StrongIncrement,
        StrongPop,
        StrongExpire,
        StrongTouch,
    )
    return request._replace(retried=True) if has_flag else request


def keep_open(result: Any, is_open: bool) -> Any:
    """Return a retry's result. If an earlier attempt is open, each failure in it is `unknown`."""
    if not is_open:
        return result
    if type(result) is BatchResponse:
        return result._replace(answers=tuple([keep_open(each, True) for each in result.answers]))
    return result._replace(unknown=True) if type(result) in (Failure, Failed) else result


def late_after(late: Failure, before: Failure | None) -> Failure:
    """Add the message and causes of the last failure to a deadline failure."""
    if before is None:
        return late
    listed = {node for node, _ in late.causes}
    causes = late.causes + tuple(cause for cause in before.causes if cause[0] not in listed)
    reason = f"; before that: {before.message}" if before.message else ""
    return late._replace(message=late.message + reason, causes=causes)
