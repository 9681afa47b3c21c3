"""A task is resumed exactly once for each wait."""

import weakref
from contextlib import suppress

import pytest

from dynamo.exchanges import Ask, Exchanges, Interrupted, Pause, is_refusal
from dynamo.messages.events import Broadcast, Send
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.model.types import Instant
from dynamo.util.timers import Alarm

GET = Broadcast(("a", "b"), ReplicaGet(REPLICA_GET, 7, b"key", None))
DONE = Send(1, GET.message)


def start(enough=None, alarm=None):
    runner, ask = Exchanges(alarm), Ask([GET], 100, enough)

    def task():
        with suppress(Interrupted):
            yield ask
        yield DONE

    assert runner.start(task(), 10) == [GET]
    return runner, ask


@pytest.mark.parametrize(
    ("end", "silent"),
    [
        (lambda runner: runner.same("b", 7, 20), []),
        (lambda runner: runner.lost("b", "", 20), []),
        (lambda runner: runner.advance(set(), 110), ["b"]),
        (lambda runner: runner.fail_in_flight(20), ["b"]),
    ],
    ids=["reply", "lost link", "timeout", "new epoch"],
)
def test_a_wait_ends_once(end, silent):
    runner, ask = start()
    for node, id in ("a", 7), ("a", 7), ("b", 8), ("c", 7):
        assert not runner.answered(node, id, b"record", 15)
    assert (runner.advance(set(), 109), runner.deadline()) == ([], 110)
    assert end(runner) == [DONE]
    assert runner.same("b", 7, 30) + runner.advance(set(), 200) + runner.fail_in_flight(200) == []
    assert (ask.list_silent(), runner.deadline(), runner.requests) == (silent, None, {})


def test_enough_ends_the_wait_early():
    runner, ask = start(is_refusal)
    assert runner.refused("a", 7, "", 20) == [DONE]
    assert ask.has_failed()


def test_an_extended_wait_sends_nothing_again_and_has_a_new_timeout():
    runner, ask = Exchanges(), Ask([GET], 100)

    def task():
        yield Ask([Broadcast((), GET.message)], 100)
        yield ask
        yield ask.extend(50)
        yield Pause(0)
        yield DONE

    assert runner.start(task(), 0) == [GET]
    assert (runner.advance(set(), 100), runner.deadline()) == ([], 150)
    assert runner.same("a", 7, 110) + runner.same("b", 7, 120) == []
    assert not ask.has_failed()
    assert runner.advance(set(), 120) == [DONE]


def test_a_wait_outdates_a_later_alarm():
    alarm = Alarm()
    alarm.set(111)
    start(alarm=alarm)
    assert alarm.is_outdated


def test_an_earlier_timeout_keeps_no_finished_task_s_replies_in_memory():
    class Response:
        def __getitem__(self, _):
            return 8

    def task():
        yield Ask([Send("a", GET.message._replace(id=8))], 100)

    (runner, _), response = start(), Response()
    runner.start(task(), 20)
    runner.on_response("a", response, Instant(30, 0))
    response = weakref.ref(response)
    assert (runner.deadline(), response()) == (110, None)


def test_ended_waits_do_not_accumulate_behind_a_long_one():
    runner, _ = start()

    def task(id):
        yield Ask([Send("c", GET.message._replace(id=id))], 500)

    for id in range(1000):
        runner.start(task(id), 20)
        runner.same("c", id, 20)
    assert len(runner._timeouts) < 100
    assert runner.advance(set(), 110) == [DONE]
