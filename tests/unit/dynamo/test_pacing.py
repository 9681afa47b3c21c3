"""The governor's share, and the steps and pauses of a job."""

from random import Random

import pytest
from fakes.fixed_governor import FixedGovernor
from hypothesis import given
from hypothesis import strategies as st

from dynamo.pacing import IDLE_STEP_MS, INTERVAL_MS, STEP_MS, WAIT_MS, Governor, Job, Pace

SHARE_MIN = 1 / 32


class Load:
    """A hundred requests a second, beside a job that takes `worked` of the time."""

    def __init__(self, share_min=SHARE_MIN):
        self.governor, self.now_ms = Governor(share_min), 0.0

    def run(self, ms, waited_ms, worked, together=1):
        for _ in range(int(ms) // 10):
            self.now_ms += 10
            self.governor.record_work(10 * worked)
            self.governor.record_requests(together, waited_ms, self.now_ms)
        return self.governor.share


def test_noise_leaves_the_share_alone_without_a_job():
    load, rng = Load(), Random(0)
    shares = [load.run(10, rng.expovariate(1 / 30), worked=0.01) for _ in range(10_000)]
    assert min(shares) == 1


def test_a_job_that_delays_no_request_runs_at_full_speed():
    assert Load().run(5000, waited_ms=WAIT_MS / 2, worked=1) == 1


def test_the_share_falls_within_a_second_and_returns():
    load = Load()
    assert load.run(1000, waited_ms=30, worked=0.8) <= 1 / 8
    assert load.run(2000, waited_ms=20, worked=0.8) == SHARE_MIN
    assert load.run(5000, waited_ms=0, worked=0.8) == 1


@pytest.mark.parametrize("waited_ms", [5, 10, 40])
def test_the_share_settles_where_requests_wait_as_long_as_they_may(waited_ms):
    load = Load()
    for _ in range(40):
        load.run(INTERVAL_MS, waited_ms, worked=load.governor.share)
    assert load.governor.share * waited_ms == pytest.approx(WAIT_MS, rel=0.4)


@pytest.mark.parametrize("together", [2, 32])
def test_a_job_gives_way_to_a_spike_in_which_each_request_waits_briefly(together):
    share = Load().run(1000, waited_ms=3, worked=0.2, together=together)
    assert share <= 0.5 if together == 32 else share == 1


@pytest.mark.parametrize(("governor", "pause_ms"), [(FixedGovernor, 3), (Governor, 0)])
def test_a_duty_applies_only_beside_clients(governor, pause_ms):
    assert governor().find_pause_ms(Pace(duty=0.25), 1) == pause_ms


@pytest.mark.parametrize(("share", "duty"), [(1, 0.5), (0.25, 0.5), (0.125, 0.25)])
def test_a_duty_falls_only_below_the_declared_share(share, duty):
    assert FixedGovernor(share).find_duty(Pace(duty=0.5, slows_below=0.25)) == duty


def test_a_minimum_of_one_disables_the_governor():
    assert Load(share_min=1).run(5000, waited_ms=100, worked=1) == 1


def test_clients_are_noticed_at_once_and_forgotten_after_they_leave():
    load = Load()
    load.run(60, waited_ms=0, worked=0)
    assert load.governor.has_clients
    load.run(2000, waited_ms=50, worked=1)
    load.governor.refresh(load.now_ms + 60_000)
    assert (load.governor.has_clients, load.governor.share) == (False, 1)


def test_a_polling_client_is_no_load():
    governor = Governor(SHARE_MIN)
    for now_ms in range(0, 5000, 100):
        governor.record_requests(1, 50.0, now_ms)
        assert not governor.has_clients


@given(st.lists(st.tuples(st.floats(10, 600), st.floats(0, 1e4), st.floats(0, 5)), max_size=20))
def test_the_share_stays_within_its_bounds(periods):
    load = Load()
    for period in periods:
        assert SHARE_MIN <= load.run(*period) <= 1


class Worker:
    """A job with endless items, on a clock that only they advance."""

    def __init__(self, governor, pace, item_ms):
        self.job, self.now_ms, self._item_ms = Job(governor, pace), 0.0, item_ms
        governor.read_clock_ms = lambda: self.now_ms

    def step(self):
        began_ms = self.now_ms
        self.job.run_step(began_ms, self._work)
        return self.now_ms - began_ms

    def _work(self):
        while self.job.has_time():
            self.now_ms += self._item_ms


@pytest.mark.parametrize("item_ms", [0.01, 0.5, 50])
@pytest.mark.parametrize(
    ("governor", "step_ms"), [(FixedGovernor, STEP_MS), (Governor, IDLE_STEP_MS)]
)
def test_a_step_is_bounded_by_time_and_does_some_work(governor, step_ms, item_ms):
    assert step_ms <= Worker(governor(), Pace(), item_ms).step() <= step_ms + 1.001 * item_ms


@pytest.mark.parametrize("obeys_pauses", [True, False], ids=["timers", "messages"])
@pytest.mark.parametrize(
    ("share", "share_min", "expected"), [(1, 0, 1), (0.1, 0, 0.1), (0.1, 0.25, 0.25)]
)
def test_a_job_takes_its_share_of_the_time(share, share_min, expected, obeys_pauses):
    worker, worked_ms = Worker(FixedGovernor(share), Pace(share_min=share_min), 0.125), 0.0
    while worker.now_ms < 500:
        worked_ms += worker.step()
        worker.now_ms = worker.job.resume_ms if obeys_pauses else worker.now_ms + 0.01
    assert worked_ms / worker.now_ms == pytest.approx(expected, rel=0.1)


def test_a_long_step_does_not_stop_a_job_for_long():
    worker = Worker(FixedGovernor(SHARE_MIN), Pace(pause_ms_max=20), item_ms=5000)
    worker.step()
    assert worker.job.resume_ms == worker.now_ms + 20
