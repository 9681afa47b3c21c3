"""What a node's timers cost when it is idle or lightly loaded, and that none is overlooked."""

import pytest

from dynamo.component import Component
from dynamo.config import builtin
from dynamo.kernel.scheduler import IDLE_POLL_INTERVAL_MS, POLL_INTERVAL_MS, Scheduler
from dynamo.messages.gossip import PROBE, Probe
from dynamo.messages.kv import GET, PUT, Get, Put, PutResponse
from dynamo.pacing import Governor
from dynamo.records.record import operation_id
from dynamo.testing.cluster.in_memory import CART, InMemoryCluster
from dynamo.util.timers import Alarm


class Heartbeat(Component):
    is_self_contained = True
    due_ms = 0.0

    def handlers(self):
        return {Probe: lambda source, message, now: []}

    def deadline(self):
        return self.due_ms

    def advance(self, up, now_ms):
        self.due_ms = now_ms + 50
        return []


class Job(Component):
    """Gets its work without being called."""

    due_ms = ran_ms = None
    polls = 0

    def deadline(self):
        self.polls += 1
        return self.due_ms

    def advance(self, up, now_ms):
        self.due_ms, self.ran_ms = None, now_ms
        return []


def run(scheduler, until_ms):
    while (due_ms := max(scheduler.deadline(), 0.0)) <= until_ms:
        scheduler.advance(set(), due_ms)
        scheduler.note_messages([(PROBE,)])


def test_heartbeats_cause_only_the_idle_polls():
    scheduler = Scheduler([Heartbeat(), job := Job()], Alarm(), Governor())
    run(scheduler, 10 * IDLE_POLL_INTERVAL_MS)
    assert 10 <= job.polls <= 12


@pytest.mark.parametrize(
    ("kinds", "delay_ms"), [([PROBE, PUT], POLL_INTERVAL_MS), ([PROBE], IDLE_POLL_INTERVAL_MS)]
)
def test_work_for_a_component_that_was_not_called_is_noticed(kinds, delay_ms):
    scheduler = Scheduler([Heartbeat(), job := Job()], Alarm(), Governor())
    run(scheduler, 1000)
    job.due_ms = 0.0
    scheduler.note_messages([(kind,) for kind in kinds])
    run(scheduler, 5000)
    assert job.ran_ms == 1000 + delay_ms


@pytest.fixture
def cluster():
    cluster = InMemoryCluster(builtin(3, id="00" * 8))
    cluster.start_all()
    cluster.link_all()
    for _ in range(100):
        cluster.now_ms += 5
        cluster.fire_timers()
        cluster.settle()
    return cluster


def put(cluster, key):
    id = cluster.next_id()
    operation = operation_id(cluster.now("n1").wall_ms << 16, 1, id)
    return Put(PUT, id, 0, 0, CART, key, b"", None, b"v", operation, 0)


def test_puts_between_two_polls_need_no_new_wakeup(cluster):
    cluster.ask("n1", put(cluster, b"first"))
    kernels = [core.kernel for core in cluster.cores.values()]
    for kernel in kernels:
        kernel.deadline()
    for number in range(20):
        assert isinstance(cluster.ask("n1", put(cluster, b"%d" % number)), PutResponse)
    assert not any(kernel.state.alarm.is_outdated for kernel in kernels)


def test_an_early_timer_outdates_the_wakeup(cluster):
    kernel = cluster.cores["n1"].kernel
    cluster.ask("n1", put(cluster, b"first"))
    while kernel.deadline() < cluster.now_ms + 30:
        cluster.now_ms += 5
        cluster.fire_timers()
        cluster.settle()
    before_ms = kernel.deadline()
    cluster.feed_message("n1", Get(GET, cluster.next_id(), 0, 0, CART, b"first", b"", 0))
    assert kernel.state.alarm.is_outdated
    assert kernel.deadline() < before_ms, "the hedge is due first"


def test_the_lags_are_those_of_the_status(cluster):
    kernel = cluster.cores["n1"].kernel
    lags = {key: value for key, value in kernel.status().items() if key.endswith("_lag_ms")}
    assert lags
    assert lags.items() <= kernel.measure_lags().items()
    assert "copies" not in kernel.measure_lags(), "that entry visits every partition"
