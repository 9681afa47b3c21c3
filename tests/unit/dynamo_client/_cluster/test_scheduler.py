"""Calls run on any `Scheduler`, without an asyncio event loop."""

from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from dynamo.errors import Code
from dynamo.messages.kv import STATUS_REQUEST, STATUS_RESPONSE
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.direct_call import DirectCall


class ManualScheduler:
    create_future = Future

    def __init__(self):
        self.now_s, self.timers = 1.0, {}

    def time(self):
        return self.now_s

    def call_soon(self, callback):
        self.call_at(self.now_s, callback)

    def call_at(self, when_s, callback):
        self.timers[callback] = when_s
        return SimpleNamespace(cancel=lambda: self.timers.pop(callback, None))

    def run_next(self):
        callback = min(self.timers, key=self.timers.get)
        self.now_s = self.timers.pop(callback)
        callback()


@pytest.mark.parametrize("responds", [True, False])
def test_call_completes_without_an_event_loop(responds):
    scheduler, sent = ManualScheduler(), []
    calls = Calls(scheduler)
    calls.require_usable()
    peer = SimpleNamespace(node="n1", link=SimpleNamespace(send=sent.append))
    call = DirectCall(calls, peer, STATUS_REQUEST, STATUS_RESPONSE, deadline_ms=1500.0, waits=True)
    calls.begin(call, calls.now_ms())
    assert sent == [(STATUS_REQUEST, call.id)]
    if responds:
        call.on_response(peer, (STATUS_RESPONSE, call.id, {"state": "serving"}), calls.now_ms())
        assert call.future.result(0).status == {"state": "serving"}
    else:
        scheduler.run_next()
        assert call.future.result(0).code is Code.DEADLINE_EXCEEDED
        assert calls.now_ms() >= 1500
    assert calls.in_flight == 0
