"""Deadline check for requests that were delayed in transit (design/retries.md#late-requests).

Invariant: no request starts after its deadline, counted from when it was sent. By then the client
may have retried elsewhere and the value may have been overwritten more often than a record
remembers operation ids, so the late attempt would resurrect it. The check also sheds useless work
from a node that is behind.

A client's direct read of a replica ends with its timeout. Without one, the default applies.

A node cannot recognize a late copy of some changes, such as a grant that has since been repeated
and revoked. Such a request *expires*: it names the time within which it must arrive, and its client
reports no failure before that time has passed. So the request never starts after its retry.
"""

from math import inf
from typing import Any

from dynamo.coordination.failures import ARRIVED_LATE
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.events import Effect, Received, Send, Source
from dynamo.messages.kv import (
    REPLICA_REFUSED,
    REQUEST_EXPIRED,
    ReplicaRefused,
    RequestExpired,
    failed,
)
from dynamo.messages.registry import SPECS, MessageSpec, find_timeout_ms

AGE_CHECK_MIN_MS = 50.0
"""Younger frames skip the check, since short delays are normal on a busy node."""


def find_age_limit_ms(source: Source, raw: tuple[Any, ...], state: CoordinatorState) -> float:
    """Return the age from which an unparsed message is rejected, or infinity.

    Malformed messages have no limit, so that they reach `parse`.
    """
    if (spec := _find_spec(raw)) is None:
        return inf
    if spec.takes_timeout and not spec.expires and type(source) is int:
        return max(state.timeout_ms(find_timeout_ms(spec, raw)), AGE_CHECK_MIN_MS)
    if not spec.has_deadline or type(raw[2]) is not int:
        return inf
    return max(state.timeout_ms(raw[2]), AGE_CHECK_MIN_MS)


def reject_late(event: Received, state: CoordinatorState) -> tuple[Received, list[Effect]]:
    """Return the frame with its age taken off each deadline, and failures for late requests."""
    accepted: list[tuple[Any, ...]] = []
    rejections: list[Effect] = []
    for raw in event.messages:
        limit_ms = find_age_limit_ms(event.source, raw, state)
        if event.age_ms >= limit_ms:
            state.metrics.deadline_exceeded += 1
            rejections.append(Send(event.source, _build_rejection(raw[0], raw[1])))
        elif _has_expired(raw, event.age_ms):
            state.metrics.deadline_exceeded += 1
            rejections.append(Send(event.source, RequestExpired(REQUEST_EXPIRED, raw[1])))
        elif limit_ms == inf or not SPECS[raw[0]].has_deadline:
            accepted.append(raw)
        else:
            accepted.append((raw[0], raw[1], int(limit_ms) - int(event.age_ms), *raw[3:]))
    return Received(event.source, accepted), rejections


def _has_expired(raw: tuple[Any, ...], age_ms: float) -> bool:
    spec = _find_spec(raw)
    return spec is not None and spec.expires and 0 < find_timeout_ms(spec, raw) <= age_ms


def _find_spec(raw: tuple[Any, ...]) -> MessageSpec | None:
    """Return the spec of an unparsed message that has a kind, an id and a further field."""
    is_request = len(raw) >= 3 and type(raw[0]) is int and type(raw[1]) is int
    return SPECS.get(raw[0]) if is_request else None


def _build_rejection(kind: int, id: int) -> tuple[Any, ...]:
    if not SPECS[kind].has_deadline:
        return ReplicaRefused(REPLICA_REFUSED, id, "the read arrived after its timeout")
    return failed(id, ARRIVED_LATE)
