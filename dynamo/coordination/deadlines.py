"""Deadline check for requests that were delayed in transit (decision 017).

Invariant: no request starts after its deadline, counted from when it was sent. By then the client
may have retried elsewhere and the value may have been overwritten more often than a record
remembers operation ids, so the late attempt would resurrect it. The check also sheds useless work
from a node that is behind.
"""

from typing import Any

from dynamo.coordination.failures import ARRIVED_LATE
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.events import Effect, Received, Send
from dynamo.messages.kv import failed
from dynamo.messages.registry import SPECS

AGE_CHECK_MIN_MS = 50.0
"""Younger frames skip the check, since short delays are normal on a busy node."""


def reject_late(event: Received, state: CoordinatorState) -> tuple[Received, list[Effect]]:
    """Return the frame with its age taken off each deadline, and failures for late requests."""
    accepted: list[tuple[Any, ...]] = []
    rejections: list[Effect] = []
    for raw in event.messages:
        # Malformed messages pass through, for `parse` to reject.
        spec = SPECS.get(raw[0]) if len(raw) > 2 else None
        if spec is not None and spec.has_deadline and type(raw[1]) is type(raw[2]) is int:
            kind, id, deadline_ms, *fields = raw
            left_ms = state.timeout_ms(deadline_ms) - int(event.age_ms)
            if left_ms <= 0:
                state.metrics.deadline_exceeded += 1
                rejections.append(Send(event.source, failed(id, ARRIVED_LATE)))
                continue
            raw = (kind, id, left_ms, *fields)
        accepted.append(raw)
    return Received(event.source, accepted), rejections
