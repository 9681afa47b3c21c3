"""What nodes say to each other about who is there (dynamo.membership).

    node -> node     Probe, ProbeFor, GossipPush
    answers          ProbeResponse, ProbedFor, GossipPull

`dynamo.messages.kv` parses them like all others.
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.registry import declare
from dynamo.model.types import NodeId

INCARNATION_LIMIT = 1 << 62
STATUS_LIMIT = 4

Rumour: TypeAlias = tuple[NodeId, int, int]
"""A member, the incarnation and the status that are claimed of it."""


def _is_claim(incarnation: Any, status: Any) -> bool:
    return bool(0 <= incarnation < INCARNATION_LIMIT and 0 <= status < STATUS_LIMIT)


def _holds_rumours(raw: tuple[Any, ...]) -> bool:
    return all(
        type(rumour) is tuple
        and tuple(map(type, rumour)) == (str, int, int)
        and _is_claim(rumour[1], rumour[2])
        for rumour in raw[3]
    )


class Probe(NamedTuple):
    """Are you there? This is what I believe of you (dynamo.membership.swim.member_state)."""

    kind: int
    id: int
    incarnation: int
    status: int


PROBE = declare(Probe, 26, check=lambda raw: _is_claim(raw[2], raw[3]))


class ProbeFor(NamedTuple):
    """I hear nothing of that member: ask it for me."""

    kind: int
    id: int
    target: NodeId


PROBE_FOR = declare(ProbeFor, 27)


class GossipPush(NamedTuple):
    """My ring's epoch, a digest of all that I believe of members, and some of it."""

    kind: int
    ring_epoch: int
    digest: int
    news: tuple[Rumour, ...]


GOSSIP_PUSH = declare(GossipPush, 28, check=_holds_rumours)


class ProbeResponse(NamedTuple):
    """I am there, in this incarnation."""

    kind: int
    id: int
    incarnation: int


PROBE_RESPONSE = declare(ProbeResponse, 50, check=lambda raw: _is_claim(raw[2], 0))


class ProbedFor(NamedTuple):
    """The member that you do not hear is there, in this incarnation."""

    kind: int
    id: int
    target: NodeId
    incarnation: int


PROBED_FOR = declare(ProbedFor, 51, check=lambda raw: _is_claim(raw[3], 0))


class GossipPull(NamedTuple):
    """The same as GossipPush, in answer to one: what the other side lacks comes first. And what my
    wall clock says."""

    kind: int
    ring_epoch: int
    digest: int
    news: tuple[Rumour, ...]
    wall_ms: int


GOSSIP_PULL = declare(GossipPull, 52, check=_holds_rumours)
