"""The cluster time against true time, for any hosts, links, delays and one wrong clock."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.cluster_time import STEP_HOLD_MS, ClockReading, ClusterTime
from dynamo.model.types import Instant, NodeId
from dynamo.model.workers import name_worker, node_of

START_MS, YEAR_MS = 1_700_000_000_000, 365 * 86_400_000
DELAY_MS_MAX = 200
errors_ms = st.sampled_from([0, 5000, -5000, 600_000, -600_000, YEAR_MS, -YEAR_MS])
members = st.integers(0, 99)
steps = st.one_of(
    st.tuples(st.just("step"), errors_ms),
    st.tuples(st.just("restart"), members),
    st.tuples(st.sampled_from(["link", "gossip", "unlink"]), members, members),
)


class Hosts:
    """Host n1 has the wrong clock, and any number of workers."""

    def __init__(self, count: int, workers: int, error_ms: int) -> None:
        others = [NodeId(f"n{number}") for number in range(2, count + 1)]
        self.names = [*(name_worker("n1", index) for index in range(workers)), *others]
        self.now_ms, self.error_ms = 0.0, error_ms
        self.clocks: dict[NodeId, ClusterTime] = {}
        for name in self.names:
            self.restart(name)

    def restart(self, name: NodeId) -> None:
        for clock in self.clocks.values():
            clock.forget(name)
        self.clocks[name] = ClusterTime()
        self.clocks[name].set_hosts(name, {each: node_of(each) for each in self.names})

    def read(self, name: NodeId) -> Instant:
        error_ms = self.error_ms if node_of(name) == "n1" else 0
        local = Instant(self.now_ms, START_MS + int(self.now_ms) + error_ms)
        return self.clocks[name].convert(local)

    def send(self, peer: NodeId, name: NodeId, delay_ms: int, *, is_handshake: bool) -> None:
        reading = self.clocks[peer].report(self.read(peer))
        self.now_ms += delay_ms
        self.read(name)
        if is_handshake:
            self.clocks[name].learn_from_handshake(peer, reading, self.now_ms)
        else:
            self.clocks[name].learn(peer, reading, delay_ms, self.now_ms)


@given(
    st.integers(2, 5),
    st.integers(1, 4),
    errors_ms,
    st.lists(st.tuples(steps, st.integers(0, DELAY_MS_MAX)), max_size=40),
)
def test_a_checked_time_is_never_ahead_and_a_confirmed_one_is_right(
    count: int, workers: int, error_ms: int, script: list[tuple[tuple[str, int, int], int]]
) -> None:
    hosts = Hosts(count, workers, error_ms)
    for (action, *numbers), delay_ms in script:
        name, peer = (hosts.names[numbers[at] % len(hosts.names)] for at in (0, -1))
        if action == "step":
            hosts.error_ms = numbers[0]
        elif action == "restart":
            hosts.restart(name)
        elif action == "unlink":
            hosts.clocks[name].forget(peer)
        elif name != peer:
            hosts.send(peer, name, delay_ms, is_handshake=action == "link")
        for each, clock in hosts.clocks.items():
            ahead_ms = hosts.read(each).wall_ms - (START_MS + hosts.now_ms)
            if clock.is_checked():
                assert ahead_ms <= 500, "values expire early"
                assert ahead_ms + clock.measure_ttl_margin_ms(1000) >= -500, "TTLs are too short"
            if clock.source in ("majority", "holdover"):
                assert abs(ahead_ms) <= 500


def test_a_late_response_moves_nothing() -> None:
    hosts = Hosts(3, 1, 0)
    for delay_ms in (0, 5000):
        for peer in hosts.names[1:]:
            hosts.send(peer, hosts.names[0], delay_ms, is_handshake=False)
    assert hosts.read(hosts.names[0]).wall_ms == START_MS + hosts.now_ms


def test_a_slow_peer_of_an_older_release_delays_expiry_while_it_is_linked() -> None:
    hosts, old = Hosts(3, 1, 0), NodeId("n3")
    clock = hosts.clocks[NodeId("n1")]
    hosts.send(NodeId("n2"), NodeId("n1"), 0, is_handshake=True)
    clock.learn(old, ClockReading(START_MS - YEAR_MS, START_MS - YEAR_MS, False), 0, 0)
    assert clock.earliest_ms(hosts.read(NodeId("n1")).wall_ms) == START_MS - YEAR_MS
    clock.forget(old)
    assert clock.earliest_ms(hosts.read(NodeId("n1")).wall_ms) == START_MS


def test_a_suspension_is_not_a_step() -> None:
    clock, night_ms = ClusterTime(), 8 * 3_600_000
    clock.convert(Instant(0.0, START_MS))
    clock.read_suspended_ms = lambda: night_ms
    assert clock.convert(Instant(1.0, START_MS + night_ms)).wall_ms == START_MS + night_ms


def test_a_reading_from_before_a_suspension_is_ignored() -> None:
    """It would show the peer as far behind, and so delay the expiry of strong items."""
    clock, peer, night_ms = ClusterTime(), NodeId("n2"), 8 * 3_600_000
    clock.convert(Instant(0.0, START_MS))
    clock.read_suspended_ms = lambda: night_ms
    now = clock.convert(Instant(5.0, START_MS + night_ms + 5))
    reading = ClockReading(START_MS + 2, START_MS + 2, is_confirmed=True)
    clock.learn(peer, reading, took_ms=4.0, now_ms=5.0)
    assert clock.earliest_ms(now.wall_ms) == now.wall_ms
    clock.learn(peer, reading, took_ms=4.0, now_ms=10.0)
    assert clock.is_behind(peer)


@given(
    st.lists(st.tuples(st.integers(0, STEP_HOLD_MS), st.integers(1000, YEAR_MS)), max_size=12),
    st.integers(1000, 2 * STEP_HOLD_MS),
    st.booleans(),
)
def test_a_ttl_on_one_host_is_exact_after_any_pauses(
    pauses: list[tuple[int, int]], ttl_ms: int, restarts: bool
) -> None:
    clock, now_ms, wall_ms = ClusterTime(), 0.0, START_MS
    time_ms = clock.convert(Instant(now_ms, wall_ms)).wall_ms
    for awake_ms, paused_ms in pauses:
        now_ms, wall_ms = now_ms + awake_ms, wall_ms + awake_ms + paused_ms
        time_ms = clock.convert(Instant(now_ms, wall_ms)).wall_ms
    expiry_ms = time_ms + ttl_ms + clock.measure_ttl_margin_ms(ttl_ms)
    if restarts:
        saved, clock, now_ms = clock.hold, ClusterTime(), 7.0
        clock.hold = saved
    before, at = (clock.convert(Instant(now_ms + ms, wall_ms + ms)) for ms in (ttl_ms - 1, ttl_ms))
    assert before.wall_ms < expiry_ms <= at.wall_ms


@given(st.lists(errors_ms, max_size=12), st.sampled_from([0, 3000, -3000]))
def test_one_host_never_applies_a_step_that_was_undone(wrong_ms: list[int], rest_ms: int) -> None:
    clock = ClusterTime()
    for minute, error_ms in enumerate([0, *wrong_ms, *[rest_ms] * 62]):
        true_ms = START_MS + minute * 60_000
        ahead_ms = clock.convert(Instant(minute * 60_000.0, true_ms + error_ms)).wall_ms - true_ms
        assert abs(ahead_ms) <= abs(rest_ms)
    assert (ahead_ms, clock.source) == (rest_ms, "local")


def test_a_host_whose_clocks_both_stood_still_sets_no_ttl_that_has_passed() -> None:
    hosts = Hosts(2, 1, 0)
    paused, other = hosts.names
    hosts.send(other, paused, 0, is_handshake=True)
    later_ms = START_MS + 600_000
    hosts.clocks[paused].learn_from_handshake(other, ClockReading(later_ms, later_ms, True), 0.0)
    assert hosts.read(paused).wall_ms == START_MS
    assert hosts.clocks[paused].measure_ttl_margin_ms(1000) == 600_000


@given(st.lists(st.integers(0, 1999), max_size=10), st.booleans())
def test_a_gap_is_measured_from_the_latest_event(pauses_ms: list[int], has_gap: bool) -> None:
    hosts = Hosts(3, 1, 0)
    name, clock = hosts.names[0], hosts.clocks[hosts.names[0]]
    for peer in hosts.names[1:]:
        hosts.send(peer, name, 0, is_handshake=False)
    hosts.read(name)
    clock.expect_timers()
    for pause_ms in [*pauses_ms, 2001 if has_gap else 2000]:
        hosts.now_ms += pause_ms
        hosts.read(name)
    assert clock.is_checked() != has_gap
