"""A node's advisory queues: order, time limits, bounds and access."""

from typing import Any

import pytest
from clusters.guarded_cluster import GuardedCluster, login
from clusters.single_node import SingleNode

from dynamo.config import builtin
from dynamo.errors import Code
from dynamo.messages.kv import Failed, failure_of
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.messages.turns import (
    GRANTED_AFTER_WAIT,
    GRANTED_AT_ONCE,
    QUEUED,
    TURN_REQUEST,
    TURN_UPDATE,
    TurnRequest,
    TurnUpdate,
)
from dynamo.model.types import Instant
from dynamo.strong import turns

LEDGER, CART = builtin(1).table("ledger").id, builtin(1).table("cart").id


def read_state(response: Any) -> object:
    return failure_of(response).code.name if type(response) is Failed else response.state


class Queues:
    """Each method returns the responses by client."""

    def __init__(self) -> None:
        self.component, self.now_ms = turns.TurnQueues(SingleNode().kernel.state), 0.0

    def join(self, client: int, **fields: Any) -> dict[int, object]:
        request = TurnRequest(TURN_REQUEST, 1, LEDGER, b"k", b"", 100)
        return self._send(client, request._replace(**fields))

    def limit(self, client: int, hold_ms: int) -> dict[int, object]:
        return self._send(client, TurnUpdate(TURN_UPDATE, 1, hold_ms))

    def wait(self, duration_ms: float) -> dict[int, object]:
        self.now_ms += duration_ms
        self.component.deadline()
        return self.read(self.component.advance(set(), self.now_ms))

    def read(self, effects: Any) -> dict[int, object]:
        self.component.validate()
        return {effect.to: read_state(effect.message) for effect in effects}

    def _send(self, client: int, message: Any) -> dict[int, object]:
        handle = self.component.handlers()[type(message)]
        return self.read(handle(client, message, Instant(self.now_ms, 0)))


@pytest.fixture
def queues() -> Queues:
    """Client 1 has the turn, and 2 to 4 wait."""
    queues = Queues()
    assert [*map(queues.join, (1, 2, 3, 4))] == [{1: GRANTED_AT_ONCE}, {}, {}, {}]
    return queues


def test_turns_follow_the_order_of_arrival(queues: Queues) -> None:
    assert queues.join(2) == {2: QUEUED}
    assert queues.limit(3, 0) == queues.limit(9, 0) == {}
    assert queues.limit(1, 0) == {2: GRANTED_AFTER_WAIT}
    assert queues.limit(2, 0) == {4: GRANTED_AFTER_WAIT}
    assert queues.limit(4, 0) == {}
    assert queues.component.deadline() is None


def test_each_item_has_its_own_queue(queues: Queues) -> None:
    assert queues.join(5, sort_key=b"other") == {5: GRANTED_AT_ONCE}
    assert queues.join(6, table=CART) == {6: Code.INVALID_REQUEST.name}


def test_a_turn_expires_unless_it_is_extended(queues: Queues) -> None:
    assert queues.wait(90) == {}
    assert queues.wait(20) == {2: GRANTED_AFTER_WAIT}
    assert queues.limit(1, 0) == queues.limit(2, 1 << 60) == {}
    assert queues.wait(turns.LONGEST_TURN_MS - 10) == {}
    assert queues.wait(20) == {3: GRANTED_AFTER_WAIT}


def test_disconnected_clients_leave(queues: Queues) -> None:
    queues.component.client_disconnected(1)
    queues.component.client_disconnected(2)
    assert queues.wait(10) == {3: GRANTED_AFTER_WAIT}


def test_a_silent_waiter_is_skipped(queues: Queues) -> None:
    queues.now_ms += turns.SILENT_MS
    queues.join(3)
    assert queues.wait(1) == {2: Code.DEADLINE_EXCEEDED.name, 3: GRANTED_AFTER_WAIT}


def test_a_ring_change_ends_every_wait(queues: Queues) -> None:
    responses = queues.read(queues.component.fail_in_flight(0))
    assert responses == dict.fromkeys((2, 3, 4), Code.WRONG_RING.name)


def test_full_queues_refuse(queues: Queues, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "TICKETS_MAX", 5)
    monkeypatch.setattr(turns, "CLIENT_TICKETS_MAX", 1)
    assert queues.join(2, id=2) == {2: Code.OVERLOADED.name}
    assert [queues.join(5), queues.join(6)] == [{}, {6: Code.OVERLOADED.name}]


@pytest.mark.parametrize(
    ("grant", "is_allowed"),
    [
        (("write", "orders", b"k"), True),
        (("write", "tx:orders", b""), True),
        (("write", "orders", b"x"), False),
        (("read", "orders", b""), False),
        (("write", "others", b""), False),
    ],
)
def test_a_transactional_item_needs_write_access(grant: Any, is_allowed: bool) -> None:
    cluster = GuardedCluster()
    fields = "tx.orders", {"conflict_rule": "strong"}
    cluster.request(login("root"), AdminRequest(ADMIN_REQUEST, 0, "create table", 0, fields))
    table = cluster.cores["n1"].config.table("tx.orders")
    request = TurnRequest(TURN_REQUEST, 0, table.id, b"k", b"", 100)
    state = read_state(cluster.request(cluster.add_user("user", grant), request))
    assert state == (GRANTED_AT_ONCE if is_allowed else Code.PERMISSION_DENIED.name)
