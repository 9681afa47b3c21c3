"""A simulated client whose writes follow the production retry policy.

`Attempts` decides where to retry, whether an attempt is marked as a retry, and whether a failed
write is reported as not applied. The history counts uncertain attempts independently, which checks
that report. The real client's retry budget and backoff are not simulated here.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from dynamo.errors import Code, Failure
from dynamo.messages.kv import PutResponse, failure_of
from dynamo.model.types import NodeId
from dynamo.operations.retries import Attempts, RetryStep
from dynamo.testing.checkers.history import Context, Write
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.client import RETRY_MS, TIMEOUT_MS, Client

WRITE_TIMEOUT_MS = 500.0
HEDGE_AFTER_MS = 60.0
ATTEMPTS_MAX = 8
"""Stands in for the retry budget."""
_NOT_CONNECTED = Failure(Code.NOT_SERVING, "cannot connect")


@dataclass
class _PendingWrite:
    write: Write
    context: Context
    then: Callable[[Context | None], None]
    attempts: Attempts = field(default_factory=lambda: Attempts(is_write=True))
    done: bool = False


class RetryPolicyClient(Client):
    """Tries a key's owners in preference order, and hedges when one is slow."""

    def _start_write(
        self, write: Write, context: Context, then: Callable[[Context | None], None]
    ) -> None:
        pending = _PendingWrite(write, context, then)
        self.world.at(WRITE_TIMEOUT_MS, self._fail, pending)
        self._send_next(pending)

    def _untried_owners(self, pending: _PendingWrite) -> list[NodeId]:
        tried = pending.attempts.tried
        return [node for node in self.owners(pending.write.key) if node not in tried]

    def _send_next(self, pending: _PendingWrite) -> None:
        if pending.done:
            return
        write, attempts = pending.write, pending.attempts
        untried = self._untried_owners(pending)
        if not untried or write.attempts >= ATTEMPTS_MAX:
            if not attempts.pending:
                self._fail(pending)
            return
        node = untried[0]
        put = self._build_put(write, pending.context, retried=attempts.is_open)
        attempts.sent(node)
        write.attempts += 1
        write.uncertain += 1
        self._calls.call(node, put, partial(self._on_response, pending, node), TIMEOUT_MS)
        self.world.at(HEDGE_AFTER_MS, self._hedge, pending, write.attempts)

    def _hedge(self, pending: _PendingWrite, attempt: int) -> None:
        if pending.write.attempts == attempt and pending.attempts.pending:
            self._send_next(pending)

    def _start_round(self, pending: _PendingWrite) -> None:
        pending.attempts.tried.clear()
        self._send_next(pending)

    def _on_response(self, pending: _PendingWrite, node: NodeId, response: Any) -> None:
        if pending.done:
            return
        if isinstance(response, PutResponse):
            pending.done = True
            region = self._find_serving_region(pending.write.key, node)
            self._acknowledged(pending.write, response, pending.then, region)
            return
        if self._is_definite_failure(response):
            pending.write.uncertain -= 1
        self._maybe_refresh_ring(response)
        if response == LOST:
            step = pending.attempts.lost(node, "connection lost")
        else:
            failure = _NOT_CONNECTED if response == UNREACHABLE else failure_of(response)
            step = pending.attempts.refused(node, failure, self._untried_owners(pending))
        self.counts[f"retry step {step.name.lower()}"] += 1
        if step is RetryStep.ELSEWHERE:
            self._send_next(pending)
        elif step is RetryStep.LATER:
            self.world.at(RETRY_MS, self._start_round, pending)
        elif step is RetryStep.END:
            self._fail(pending)

    def _fail(self, pending: _PendingWrite) -> None:
        if pending.done:
            return
        pending.done = True
        # A duplicate is sent outside the policy, which cannot account for it.
        uncertain = pending.write.uncertain - pending.write.duplicated
        if uncertain and not pending.attempts.verdict(None).unknown:
            raise Violation(f"{pending.write} is reported as not applied, but may have been")
        self._give_up(pending.write, pending.then)
