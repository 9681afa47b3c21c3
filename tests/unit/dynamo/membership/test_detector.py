"""Probing, suspicion, refutation and flap damping in the failure detector."""

from random import Random

import pytest

from dynamo.limits import Timing
from dynamo.membership.swim.detector import (
    PROBES_BURST,
    PROBES_PER_CHECK,
    RELAYED_PROBES_MAX,
    RELAYS,
    FailureDetector,
)
from dynamo.membership.swim.member_state import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    MemberState,
    MemberStates,
)
from dynamo.membership.swim.peer_health import PeerSignals
from dynamo.messages.events import Send
from dynamo.messages.gossip import (
    PROBE_FOR,
    PROBE_RESPONSE,
    PROBED_FOR,
    Probe,
    ProbedFor,
    ProbeFor,
    ProbeResponse,
)
from dynamo.metrics import Metrics
from dynamo.model.types import NodeId
from dynamo.util.rng import SeededRng

N1, N2, N3, N4, N5, N6 = (NodeId(f"n{number}") for number in range(1, 7))
PEERS = [N2, N3, N4, N5, N6]
TIMING = Timing(
    probe_interval_ms=100,
    patience_ms_min=100,
    patience_ms_max=300,
    suspicion_ms=1000,
    hold_ms_max=2000,
)
CHECK_MS = 20.0


class DetectorHarness:
    """The detector of n1. By default every peer except n2 sends messages continuously."""

    def __init__(self, quiet: NodeId = N2) -> None:
        self.states = MemberStates([N1, *PEERS])
        self.signals = PeerSignals({}, set(), set())
        self.metrics = Metrics()
        self.detector = FailureDetector(
            N1, self.states, self.signals, TIMING, SeededRng(1), self.metrics, 100
        )
        self.quiet = {quiet}
        self.now_ms = 1000.0
        for peer in PEERS:
            self.detector.linked(peer, self.now_ms)
        assert self.pass_ms(CHECK_MS) == []

    def pass_ms(self, ms: float) -> list[Send]:
        """Advance time and return the messages sent."""
        sent: list[Send] = []
        until = self.now_ms + ms
        while self.now_ms < until:
            self.now_ms += CHECK_MS
            for peer in PEERS:
                if peer not in self.quiet:
                    self.receive_from(peer)
            sent += self.detector.advance(self.now_ms)
            self.detector.validate()
        return sent

    def receive_from(self, peer: NodeId) -> None:
        self.signals.recent_senders[peer] = self.now_ms
        self.signals.silent.discard(peer)

    def answer(self, probe: Send) -> None:
        assert isinstance(probe.message, Probe)
        peer = NodeId(str(probe.to))
        self.receive_from(peer)
        done = ProbeResponse(PROBE_RESPONSE, probe.message.id, 1)
        self.detector.on_probe_response(peer, done, self.now_ms)

    def train_fast_responses(self) -> None:
        for _ in range(30):
            self.detector.learn(N2, 1.0)

    def state(self, peer: NodeId = N2) -> tuple[str, bool]:
        view = self.detector.views()[peer]
        return view.state, view.reached


def probes(sent: list[Send]) -> list[Send]:
    return [effect for effect in sent if isinstance(effect.message, Probe)]


def relay_requests(sent: list[Send]) -> list[Send]:
    return [effect for effect in sent if isinstance(effect.message, ProbeFor)]


def test_active_peer_is_not_probed() -> None:
    node = DetectorHarness()
    node.quiet.clear()
    assert node.pass_ms(5000) == []
    assert node.metrics.probes == 0


def test_idle_peer_is_probed_once() -> None:
    node = DetectorHarness()
    (probe,) = node.pass_ms(200)
    assert probe.to == N2
    assert isinstance(probe.message, Probe)
    assert node.state() == ("alive", True), "idleness alone is not suspicious"
    node.answer(probe)
    assert probes(node.pass_ms(60)) == []
    assert node.state() == ("alive", True)


def test_timeout_causes_suspicion_and_indirect_probes() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    sent = node.pass_ms(260)
    assert node.state() == ("suspect", False)
    assert node.signals.silent == {N2}
    relays = [effect.to for effect in relay_requests(sent)]
    assert len(relays) == len(set(relays)) == RELAYS
    assert N2 not in relays
    assert node.metrics.suspicions == 1
    assert node.states.of(N2).status == ALIVE, "not gossiped yet"


def test_jitter_lengthens_the_timeout() -> None:
    steady, unsteady = DetectorHarness(), DetectorHarness()
    for number in range(30):
        steady.detector.learn(N2, 10.0)
        unsteady.detector.learn(N2, 10.0 if number % 2 else 70.0)
    for node in (steady, unsteady):
        node.pass_ms(300)
    assert steady.state() == ("suspect", False)
    assert unsteady.state() == ("alive", True)


def test_any_message_clears_suspicion_at_once() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    node.pass_ms(260)
    node.receive_from(N2)
    assert not node.signals.silent
    node.detector.validate()
    node.pass_ms(CHECK_MS)
    assert node.state() == ("alive", True)


def test_indirectly_reached_peer_is_alive_but_avoided() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    (request, *_) = relay_requests(node.pass_ms(260))
    assert isinstance(request.message, ProbeFor)
    node.detector.on_relay_response(ProbedFor(PROBED_FOR, request.message.id, N2, 5), node.now_ms)
    assert node.state() == ("alive", False)
    assert node.signals.silent == {N2}
    node.pass_ms(200)
    assert node.state() == ("alive", False)
    node.pass_ms(400)
    assert node.state() == ("suspect", False), "nobody has reached it for a while"


def test_suspicion_is_gossiped_and_becomes_dead() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    node.pass_ms(260 + 160)
    assert node.states.of(N2).status == ALIVE
    node.pass_ms(60)
    assert node.states.of(N2).status == SUSPECT
    node.pass_ms(900)
    assert node.state() == ("suspect", False)
    node.pass_ms(200)
    assert node.state() == ("dead", False)
    assert node.states.of(N2).status == DEAD
    assert relay_requests(node.pass_ms(500)) == [], "no indirect probes for a dead peer"


def test_probe_response_refutes_suspicion() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    sent = probes(node.pass_ms(700))
    probe = sent[-1].message
    assert isinstance(probe, Probe)
    assert probe.status == SUSPECT
    subject_states = MemberStates([N1, N2])
    metrics = Metrics()
    signals = PeerSignals({}, set(), set())
    subject = FailureDetector(N2, subject_states, signals, TIMING, SeededRng(2), metrics)
    (answer,) = subject.on_probe(N1, probe)
    assert metrics.refutations == 1
    assert isinstance(answer.message, ProbeResponse)
    node.receive_from(N2)
    node.detector.on_probe_response(N2, answer.message, node.now_ms)
    node.pass_ms(CHECK_MS)
    assert node.states.of(N2) == MemberState(probe.incarnation + 1, ALIVE)
    assert node.state() == ("alive", True)


def test_lost_link_counts_as_a_timeout() -> None:
    node = DetectorHarness()
    node.detector.lost(N2, node.now_ms)
    sent = node.pass_ms(2 * CHECK_MS)
    assert node.state() == ("suspect", False)
    assert probes(sent) == [], "no link to probe over"
    assert len(relay_requests(sent)) == RELAYS


def test_message_before_link_loss_does_not_clear_suspicion() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    node.pass_ms(260)
    node.receive_from(N2)
    node.detector.lost(N2, node.now_ms)
    node.detector.validate()
    assert node.signals.silent == {N2}
    node.pass_ms(CHECK_MS)
    assert node.state() == ("suspect", False)


def test_quick_reconnect_causes_no_suspicion() -> None:
    node = DetectorHarness()
    node.pass_ms(40)
    node.detector.lost(N2, node.now_ms)
    node.detector.linked(N2, node.now_ms)
    node.pass_ms(2 * CHECK_MS)
    assert node.state() == ("alive", True)
    assert node.metrics.suspicions == 0


def test_never_linked_peer_gets_a_grace_period() -> None:
    node = DetectorHarness()
    node.detector.lost(N2, node.now_ms)
    node.pass_ms(200)
    fresh = DetectorHarness()
    fresh.detector = FailureDetector(
        N1, fresh.states, fresh.signals, TIMING, SeededRng(1), fresh.metrics
    )
    fresh.signals.recent_senders.clear()
    fresh.quiet = {N2}
    fresh.pass_ms(200)
    assert (node.state()[0], fresh.state()[0]) == ("suspect", "alive")
    fresh.pass_ms(300)
    assert fresh.state() == ("suspect", False)


def test_local_pause_causes_no_suspicion() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    node.quiet = set(PEERS)
    node.pass_ms(140)
    node.now_ms += 60_000
    node.pass_ms(CHECK_MS)
    assert {node.state(peer) for peer in PEERS} == {("alive", True)}
    assert node.metrics.suspicions == 0
    node.pass_ms(800)
    assert {node.state(peer)[0] for peer in PEERS} == {"suspect"}, "detection resumes"


def test_gossiped_death_only_triggers_a_probe() -> None:
    node = DetectorHarness()
    node.quiet.clear()
    node.pass_ms(100)
    node.quiet.add(N2)
    state = MemberState(0, DEAD)
    node.states.merge(N2, state)
    node.detector.on_gossip(N2, state, node.now_ms)
    (probe,) = node.pass_ms(CHECK_MS)
    assert probe.to == N2
    assert isinstance(probe.message, Probe)
    assert probe.message.status == DEAD, "the probe carries the state"
    assert node.state() == ("alive", True)


def test_left_peer_returns_only_after_reconnecting() -> None:
    node = DetectorHarness()
    node.quiet.clear()
    node.pass_ms(100)
    node.states.merge(N2, MemberState(3, LEFT))
    node.detector.on_gossip(N2, MemberState(3, LEFT), node.now_ms)
    assert node.pass_ms(2000) == [], "late messages do not revive it"
    assert node.state() == ("left", False)
    assert N2 in node.signals.held
    node.detector.lost(N2, node.now_ms)
    node.detector.linked(N2, node.now_ms)
    node.pass_ms(CHECK_MS)
    assert node.state() == ("alive", True)
    assert not node.signals.held


def test_node_refutes_only_current_false_states() -> None:
    node = DetectorHarness()
    node.states.merge(N1, MemberState(10, ALIVE))
    node.detector.on_gossip(N1, MemberState(9, DEAD), 0.0)
    assert node.states.of(N1) == MemberState(10, ALIVE)
    node.detector.on_gossip(N1, MemberState(10, SUSPECT), 0.0)
    assert node.states.of(N1) == MemberState(11, ALIVE)
    node.detector.on_gossip(N1, MemberState(40, LEFT), 0.0)
    assert node.states.of(N1) == MemberState(41, ALIVE), "overrides a state from a lost disk"
    assert node.metrics.refutations == 2
    node.detector.validate()


def test_leaving_node_does_not_refute_left() -> None:
    node = DetectorHarness()
    node.states.merge(N1, MemberState(10, ALIVE))
    node.detector.leave()
    node.detector.on_gossip(N1, MemberState(10, LEFT), 0.0)
    assert node.states.of(N1) == MemberState(10, LEFT)
    assert node.metrics.refutations == 0
    node.detector.validate()


def test_relay_forwards_the_response() -> None:
    node = DetectorHarness()
    (probe,) = node.detector.on_relay_request(N3, ProbeFor(PROBE_FOR, 7, N2))
    assert probe.to == N2
    assert isinstance(probe.message, Probe)
    done = ProbeResponse(PROBE_RESPONSE, probe.message.id, 4)
    assert node.detector.on_probe_response(N2, done, 0.0) == [
        Send(N3, ProbedFor(PROBED_FOR, 7, N2, 4))
    ]
    assert node.detector.on_probe_response(N2, done, 0.0) == [], "once"


def test_relay_ignores_invalid_targets() -> None:
    node = DetectorHarness()
    node.detector.lost(N2, 0.0)
    assert node.detector.on_relay_request(N3, ProbeFor(PROBE_FOR, 7, N2)) == []
    assert node.detector.on_relay_request(N3, ProbeFor(PROBE_FOR, 7, N1)) == []
    assert node.detector.on_relay_request(N3, ProbeFor(PROBE_FOR, 7, N3)) == []
    assert node.detector.on_relay_request(N3, ProbeFor(PROBE_FOR, 7, NodeId("nobody"))) == []


def test_relayed_probes_are_bounded() -> None:
    node = DetectorHarness()
    sent = [
        effect
        for number in range(RELAYED_PROBES_MAX + 10)
        for effect in node.detector.on_relay_request(N3, ProbeFor(PROBE_FOR, number, N2))
    ]
    node.detector.validate()
    answers = []
    for probe in sent:
        assert isinstance(probe.message, Probe)
        done = ProbeResponse(PROBE_RESPONSE, probe.message.id, 1)
        answers += node.detector.on_probe_response(N2, done, 0.0)
    assert len(answers) == RELAYED_PROBES_MAX, "the oldest were given up"


def flap(node: DetectorHarness) -> None:
    node.quiet.add(N2)
    node.pass_ms(700)
    node.quiet.discard(N2)
    node.pass_ms(CHECK_MS)


def held_for(node: DetectorHarness) -> float:
    """Return how long n2 stays suspect while it responds."""
    began_ms = node.now_ms
    while node.state() == ("suspect", True):
        assert N2 in node.signals.held
        node.pass_ms(CHECK_MS)
    assert N2 not in node.signals.held
    return node.now_ms - began_ms


def test_flapping_peer_is_held_with_bounded_backoff() -> None:
    node = DetectorHarness()
    held: list[float] = []
    for _ in range(8):
        flap(node)
        held.append(held_for(node))
    assert held[0] == held[1] == 0.0, "two suspicions are tolerated"
    assert held[2] > 400.0
    assert held[3] > 1.5 * held[2]
    assert held[-1] <= TIMING.hold_ms_max + CHECK_MS
    assert node.metrics.flaps == 6
    node.now_ms += 300_000
    flap(node)
    assert held_for(node) == 0.0, "the flap score has decayed"


def test_single_node_has_no_deadline() -> None:
    states, signals = MemberStates([N1]), PeerSignals({}, set(), set())
    alone = FailureDetector(N1, states, signals, TIMING, SeededRng(1), Metrics())
    assert alone.deadline() is None
    assert alone.advance(5.0) == []


def test_membership_change_updates_the_peers() -> None:
    node = DetectorHarness()
    node.train_fast_responses()
    node.pass_ms(400)
    node.states.merge(N4, MemberState(3, LEFT))
    node.detector.on_gossip(N4, MemberState(3, LEFT), node.now_ms)
    assert (node.signals.silent, node.signals.held) == ({N2}, {N4})
    node.states.keep([N1, N3, NodeId("n7")])
    node.quiet.clear()
    node.pass_ms(CHECK_MS)
    assert set(node.detector.views()) == {N3, NodeId("n7")}
    assert not node.signals.silent
    assert not node.signals.held


def test_large_cluster_probes_longest_idle_first() -> None:
    peers = [NodeId(f"p{number:02}") for number in range(PROBES_BURST + 2 * PROBES_PER_CHECK)]
    detector = FailureDetector(
        N1,
        MemberStates([N1, *peers]),
        PeerSignals({}, set(), set()),
        TIMING,
        SeededRng(1),
        Metrics(),
    )
    for peer in peers:
        detector.linked(peer, 1000.0)
    for check in range(5):
        assert detector.advance(1000.0 + check * CHECK_MS) == []
    targets: list[NodeId] = []
    for check in range(4):
        probes = detector.advance(1100.0 + check * CHECK_MS)
        assert len(probes) == (PROBES_BURST, PROBES_PER_CHECK, PROBES_PER_CHECK, 0)[check]
        targets += [NodeId(str(probe.to)) for probe in probes]
    assert targets == peers


@pytest.mark.parametrize("seed", range(20))
def test_skipped_checks_change_no_probe_and_no_verdict(seed: int) -> None:
    """One detector runs every check, and the other only at its deadlines."""
    eager, lazy, random = DetectorHarness(), DetectorHarness(), Random(seed)
    for step in range(2000):
        if step % 250 == 0:
            chances = {peer: random.choice([0, 0.02, 0.1, 0.1, 0.5, 0.5]) for peer in PEERS}
        senders = [peer for peer in PEERS if random.random() < chances[peer]]
        for node in eager, lazy:
            node.now_ms += CHECK_MS / 4
            for peer in senders:
                node.receive_from(peer)
        is_due = lazy.detector.deadline() <= lazy.now_ms
        sent = lazy.detector.advance(lazy.now_ms) if is_due else []
        assert sent == eager.detector.advance(eager.now_ms)
        assert lazy.detector.views() == eager.detector.views()


def test_every_other_check_of_responsive_peers_is_skipped() -> None:
    node, checks = DetectorHarness(), 0
    until_ms = node.now_ms + 100 * CHECK_MS
    while node.now_ms < until_ms:
        node.now_ms = node.detector.deadline()
        for peer in PEERS:
            node.receive_from(peer)
        node.detector.advance(node.now_ms)
        checks += 1
    assert checks == 50
    node.detector.lost(N2, node.now_ms)
    assert node.detector.deadline() == node.now_ms + CHECK_MS
