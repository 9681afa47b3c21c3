"""The SWIM component: status reports, graceful shutdown and membership changes."""

from dynamo.limits import PRESETS
from dynamo.membership.swim.member_state import LEFT
from dynamo.membership.swim.peer_health import PeerSignals
from dynamo.membership.swim.service import SwimService
from dynamo.messages.gossip import (
    CLOCK_REQUEST,
    CLOCK_RESPONSE,
    GOSSIP_PULL,
    ClockRequest,
    ClockResponse,
    GossipPull,
    GossipPush,
)
from dynamo.metrics import Metrics
from dynamo.model.cluster_time import ClusterTime
from dynamo.model.types import Instant, NodeId

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
UP = {N2, N3}


def swim(clock: ClusterTime | None = None) -> SwimService:
    signals = PeerSignals({}, set(), set())
    return SwimService(N1, [N1, N2, N3], 1, 1, 5, signals, PRESETS["lan"], Metrics(), clock)


def test_status_reports_state_and_duration() -> None:
    service = swim()
    service.advance(UP, 1000.0)
    service.advance(UP, 3500.0)
    seen = {"state": "alive", "for_s": 2.5, "answers": True, "clock_ahead_ms": 0}
    status = service.status(3500.0)
    assert (status["members"], status["ring_epoch_newest"]) == ({N2: seen, N3: seen}, 1)
    assert {view.state for view in service.views().values()} == {"alive"}


def test_shutdown_is_announced_to_all_peers() -> None:
    service = swim()
    service.advance(UP, 1000.0)
    service.leave()
    due_ms = service.deadline()
    assert due_ms is not None
    assert due_ms <= 1000.0, "due immediately"
    pushes = [
        effect for effect in service.advance(UP, 1001.0) if isinstance(effect.message, GossipPush)
    ]
    assert {effect.to for effect in pushes} == UP
    assert all((N1, 1 << 24, LEFT) in effect.message.news for effect in pushes)
    service.validate()


def test_gossip_reveals_a_newer_ring() -> None:
    service = swim()
    service.advance(UP, 1000.0)
    assert service.status(1000.0)["ring_epoch_newest"] == 1
    answer = GossipPull(GOSSIP_PULL, 4, 0, (), 0)
    assert service.handlers()[GossipPull](N3, answer, Instant(1001.0, 0)) == []
    assert service.status(1001.0)["ring_epoch_newest"] == 4


def test_status_reports_the_clock_of_a_peer() -> None:
    service, peer = swim(clock := ClusterTime()), N2
    service.advance(UP, 1000.0)
    answer = ClockResponse(CLOCK_RESPONSE, 1000, 50_700, 50_700, False)
    service.handlers()[ClockResponse](peer, answer, clock.convert(Instant(1020.0, 50_000)))
    assert service.status(1020.0)["members"][peer]["clock_ahead_ms"] == 710
    service.lost(peer, "closed", 1020.0)
    assert service.status(1020.0)["members"][peer]["clock_ahead_ms"] == 0


def test_a_peer_that_is_behind_gets_one_clock_request_at_a_time() -> None:
    service = swim(clock := ClusterTime())
    now = clock.convert(Instant(1000.0, 50_000))

    def respond(sent_ms: int) -> None:
        response = ClockResponse(CLOCK_RESPONSE, sent_ms, 10_000, 10_000, True)
        service.handlers()[ClockResponse](N2, response, now)

    def asks_back() -> bool:
        sends = service.handlers()[ClockRequest](N2, ClockRequest(CLOCK_REQUEST, 1), now)
        return any(isinstance(each.message, ClockRequest) for each in sends)

    respond(990)
    assert asks_back()
    respond(995)  # to an earlier request
    assert not asks_back()
    respond(1000)
    assert asks_back()


def test_single_node_is_idle() -> None:
    signals = PeerSignals({}, set(), set())
    alone = SwimService(N1, [N1], 1, 1, 5, signals, PRESETS["lan"], Metrics())
    assert alone.deadline() is None
    assert alone.advance(set(), 1.0) == []
    assert alone.status(1.0)["members"] == {}


def test_ring_change_updates_the_peers() -> None:
    service, n4 = swim(), NodeId("n4")
    service.advance(UP, 1000.0)
    service.ring_changed([N1, N3, n4], 2)
    service.advance({N3, n4}, 2000.0)
    assert set(service.views()) == {N3, n4}
    assert service.status(2000.0)["ring_epoch_newest"] == 2
    service.validate()
