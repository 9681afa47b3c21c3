"""A new request takes three edits. Parsing, access, deadlines and routing follow from them."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from clusters.single_node import SingleNode, sent

from dynamo.component import Component, Decision, Handler
from dynamo.coordination.request_ids import SHARED, TAG_MASK
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code
from dynamo.kernel.recovery_guard import check_request
from dynamo.kernel.wiring import Components
from dynamo.messages.events import Disconnect, Received, Send, Source
from dynamo.messages.kv import (
    PUT,
    REPLICA_GET,
    REPLICA_RECORD,
    STATUS_RESPONSE,
    Failed,
    ReplicaGet,
    ReplicaRecord,
    StatusResponse,
)
from dynamo.messages.permissions import ANY_USER
from dynamo.messages.registry import SPECS, Recovery, declare
from dynamo.messages.versions import STRONG_VERSIONS
from dynamo.model.types import Instant, ItemKey, NodeId

CLIENT, PEER = 7, NodeId("n2")
SIZE_REQUEST = 999


class SizeRequest(NamedTuple):
    """Edit 1: the message, with its `declare` call in the fixture below."""

    kind: int
    id: int
    deadline_ms: int
    key: ItemKey


class SizeCoordinator(Component):
    """Edit 2: a component that handles it, here by reading a peer's record."""

    tag = SHARED

    def __init__(self, state: CoordinatorState) -> None:
        self._state = state
        self._open: dict[int, tuple[Source, int]] = {}

    def handlers(self) -> dict[type[Any], Handler]:
        return {SizeRequest: self._begin}

    def _begin(self, source: Source, request: SizeRequest, now: Instant) -> list[Decision]:
        id = self._state.shared_ids.next()
        self._open[id] = source, request.id
        return [Send(PEER, ReplicaGet(REPLICA_GET, id, request.key, None))]

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        if id not in self._open:
            return []
        source, request_id = self._open.pop(id)
        status = {"bytes": len(record or b"")}
        return [Send(source, StatusResponse(STATUS_RESPONSE, request_id, status))]


class IdleComponent(Component):
    tag = SHARED


REQUEST = SizeRequest(SIZE_REQUEST, 1, 100, ItemKey(b"12345678"))


@pytest.fixture
def declared() -> Iterator[None]:
    declare(
        SizeRequest, SIZE_REQUEST, from_clients=True, permission=ANY_USER, recovery=Recovery.REFUSE
    )
    yield
    del SPECS[SIZE_REQUEST]


@pytest.fixture
def world(declared: None, monkeypatch: pytest.MonkeyPatch) -> SingleNode:
    """Edit 3: list the component, here after more components than there are tags."""
    original = Components.list_scheduled

    def list_scheduled(self: Components) -> list[Component]:
        idle = [IdleComponent() for _ in range(TAG_MASK + 1)]
        return [*original(self), *idle, SizeCoordinator(self.state)]

    monkeypatch.setattr(Components, "list_scheduled", list_scheduled)
    world = SingleNode()
    world.link_all()
    return world


def test_the_request_is_served(world: SingleNode) -> None:
    (read,) = sent(world.feed_message(CLIENT, REQUEST), ReplicaGet, PEER)
    effects = world.feed_message(PEER, ReplicaRecord(REPLICA_RECORD, read.id, b"record"))
    assert effects == [Send(CLIENT, StatusResponse(STATUS_RESPONSE, 1, {"bytes": 6}))]


def test_field_types_are_checked(world: SingleNode) -> None:
    (effect,) = world.feed_message(CLIENT, (SIZE_REQUEST, 1, 100, "not bytes"))
    assert isinstance(effect, Disconnect)


@pytest.mark.parametrize(
    "raw", [REQUEST, (STRONG_VERSIONS, 1, 100, 0, 8, b"key", b"", b"", (0, 0, ""), (0, 0, ""))]
)
def test_a_deadline_field_is_enforced(world: SingleNode, raw: tuple[Any, ...]) -> None:
    (failure,) = sent(world.feed(Received(CLIENT, [raw], age_ms=150.0)), Failed, CLIENT)
    assert (failure.code, world.metrics.deadline_exceeded) == (Code.DEADLINE_EXCEEDED, 1)


def test_the_recovery_policy_is_applied(declared: None) -> None:
    assert isinstance(check_request(REQUEST, frozenset()), Failed)


def test_a_request_without_a_handler_fails_at_startup(declared: None) -> None:
    with pytest.raises(AssertionError, match="SizeRequest has no handler"):
        SingleNode()


def test_invalid_declarations_are_rejected() -> None:
    class NoId(NamedTuple):
        kind: int
        deadline_ms: int

    class ListField(NamedTuple):
        kind: int
        keys: list[bytes]

    with pytest.raises(ValueError, match="belongs to Put"):
        declare(SizeRequest, PUT)
    for message_type in (NoId, ListField):
        with pytest.raises(TypeError):
            declare(message_type, SIZE_REQUEST)
