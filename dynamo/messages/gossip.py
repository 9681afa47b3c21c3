"""Messages for SWIM failure detection and gossip (dynamo.membership.swim)."""

from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.registry import declare
from dynamo.model.clock_hold import PERIODS_MAX
from dynamo.model.types import NodeId

INCARNATION_LIMIT = 1 << 62
STATUS_LIMIT = 4

Rumour: TypeAlias = tuple[NodeId, int, int]
"""A member with its reported incarnation and status."""


def _is_member_state(incarnation: Any, status: Any) -> bool:
    return bool(0 <= incarnation < INCARNATION_LIMIT and 0 <= status < STATUS_LIMIT)


def _check_rumours(raw: tuple[Any, ...]) -> bool:
    return all(
        type(rumour) is tuple
        and tuple(map(type, rumour)) == (str, int, int)
        and _is_member_state(rumour[1], rumour[2])
        for rumour in raw[3]
    )


class Probe(NamedTuple):
    """A ping, carrying the sender's view of the recipient's state."""

    kind: int
    id: int
    incarnation: int
    status: int


PROBE = declare(Probe, 26, check=lambda raw: _is_member_state(raw[2], raw[3]))


class ProbeFor(NamedTuple):
    """An indirect ping: probe `target` on the sender's behalf."""

    kind: int
    id: int
    target: NodeId


PROBE_FOR = declare(ProbeFor, 27)


class GossipPush(NamedTuple):
    """The sender's ring epoch, a digest of all its member states, and some of those states."""

    kind: int
    ring_epoch: int
    digest: int
    news: tuple[Rumour, ...]


GOSSIP_PUSH = declare(GossipPush, 28, check=_check_rumours)


class ProbeResponse(NamedTuple):
    """The acknowledgement of a Probe."""

    kind: int
    id: int
    incarnation: int


PROBE_RESPONSE = declare(ProbeResponse, 50, check=lambda raw: _is_member_state(raw[2], 0))


class ProbedFor(NamedTuple):
    """The response to ProbeFor: `target` is alive in this incarnation."""

    kind: int
    id: int
    target: NodeId
    incarnation: int


PROBED_FOR = declare(ProbedFor, 51, check=lambda raw: _is_member_state(raw[3], 0))


class GossipPull(NamedTuple):
    """The response to GossipPush, with the sender's cluster time. Missing states come first."""

    kind: int
    ring_epoch: int
    digest: int
    news: tuple[Rumour, ...]
    wall_ms: int


GOSSIP_PULL = declare(GossipPull, 52, check=_check_rumours)


class ClockRequest(NamedTuple):
    """Accompanies a GossipPush. `sent_ms` is the sender's monotonic time."""

    kind: int
    sent_ms: int


CLOCK_REQUEST = declare(ClockRequest, 350)


class ClockResponse(NamedTuple):
    """The request's `sent_ms`, and the fields of a `dynamo.model.cluster_time.ClockReading`."""

    kind: int
    sent_ms: int
    clock_ms: int
    time_ms: int
    is_confirmed: bool


CLOCK_RESPONSE = declare(ClockResponse, 351)


_TIME_MS_MAX = 1 << 46
"""Over 2,000 years; a larger time could overflow a timestamp."""


def _check_hold(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= PERIODS_MAX and all(
        type(period) is tuple
        and len(period) == 2
        and all(type(each) is int and abs(each) < _TIME_MS_MAX for each in period)
        for period in raw[2]
    )


class ClockHold(NamedTuple):
    """The sender's system time and its `dynamo.model.clock_hold.Hold`."""

    kind: int
    clock_ms: int
    periods: tuple[tuple[int, int], ...]


CLOCK_HOLD = declare(ClockHold, 450, check=_check_hold)
