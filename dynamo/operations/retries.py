"""The I/O-free retry policy for a request that is sent to one coordinator after another.

    response                  untried owners remain        all owners tried
    ------------------------  ---------------------------  -----------------------
    wrong ring                ELSEWHERE, on the new ring   LATER
    overloaded, not serving   ELSEWHERE                    LATER
    replica memtable full     LATER                        LATER
    rate limited              LATER                        LATER
    corrupt data              ELSEWHERE                    END
    connection lost           ELSEWHERE                    ELSEWHERE, on reconnect
    quorum not reached        ELSEWHERE if the failure     END
                              names one of them, else END
    the same after wrong ring ELSEWHERE                    LATER, once
    anything else             END                          END

END becomes WAIT while another attempt is pending. Hedging, backoff and the retry budget are the
caller's job.

Every attempt of a write carries the same operation id. The write's outcome is *open* once an
attempt may have reached a node without being definitely rejected. From then on its retries are
marked and its failures are `unknown`. Callers without `Attempts` use `mark_retry` and `keep_open`.
"""

from enum import IntEnum
from typing import Any, Final

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BatchPut, BatchResponse
from dynamo.messages.kv import Failed, Put
from dynamo.messages.strong import StrongExpire, StrongIncrement, StrongPop, StrongPut, StrongTouch
from dynamo.model.types import NodeId
from dynamo.operations.overload import is_transient_overload

MARGIN_MS: Final = 15.0
"""Subtracted from the timeout sent to a node, so that its more detailed failure arrives before the
client's own deadline."""


class RetryStep(IntEnum):
    """Retry on another node, retry after a pause, wait for a pending attempt, or fail."""

    ELSEWHERE = 1
    LATER = 2
    WAIT = 3
    END = 4


_RETRY_LATER = (Code.WRONG_RING, Code.OVERLOADED, Code.NOT_SERVING)
_RETRY_ELSEWHERE = (*_RETRY_LATER, Code.CORRUPT_DATA)


class Attempts:
    """The retry state of one request."""

    __slots__ = ("_is_ring_changing", "_open", "causes", "failure", "is_write", "pending", "tried")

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
        self._open = is_open
        self._is_ring_changing = False
        """If so, a missed quorum may only mean that a new owner is not yet linked to the others."""

    @property
    def is_open(self) -> bool:
        """Whether a write may have been applied."""
        return self.is_write and (self._open or bool(self.pending))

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

    def refused(self, node: NodeId, failure: Failure, others: list[NodeId]) -> RetryStep:
        """Record a failure response. `others` are the connected owners not yet tried."""
        if node in self.pending:
            self.pending.remove(node)
        self.failure = failure
        self._open |= failure.unknown
        code = failure.code
        if code == Code.RATE_LIMITED:
            return RetryStep.LATER
        self._is_ring_changing |= code == Code.WRONG_RING
        if code == Code.QUORUM_NOT_REACHED:
            if is_transient_overload(failure):
                return RetryStep.LATER
            if self._is_ring_changing:
                self._is_ring_changing = bool(others)
                return RetryStep.ELSEWHERE if others else RetryStep.LATER
            unreachable = {name for name, _ in failure.causes}
            return self._elsewhere_or_end(any(other in unreachable for other in others))
        if code in _RETRY_LATER and not others:
            return RetryStep.LATER
        return self._elsewhere_or_end(code in _RETRY_ELSEWHERE and bool(others))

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

    def _elsewhere_or_end(self, elsewhere: bool) -> RetryStep:
        if elsewhere:
            return RetryStep.ELSEWHERE
        return RetryStep.WAIT if self.pending else RetryStep.END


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
