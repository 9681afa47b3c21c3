"""A write through the transaction service takes effect once, whichever responses are lost."""

import asyncio
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from dynamo.errors import Code, Failure, OutcomeUnknown
from dynamo.ports import DISK_FULL
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.commit import Target
from dynamo.transactions.errors import ConditionFailed
from dynamo.transactions.service.requests import Get, Outcome, Reason, Request, Write, encode
from dynamo.transactions.values import Replace, Update, Written
from dynamo_client.transactions.remote import RemoteTables

LOST = OutcomeUnknown(Failure(Code.DEADLINE_EXCEEDED, "n1 did not answer in time"), "")
FULL = Failure(Code.QUORUM_NOT_REACHED, DISK_FULL).error()
DONE, REPLAY = Outcome((None,)), Outcome(is_replay=True)
CHANGED = Outcome(reasons=(Reason(ConditionFailed.kind, ""),))


class ScriptedService:
    """Gives the writes these responses. The item is 10 times the number of writes so far."""

    def __init__(self, *responses: Outcome | Exception, has_regions: bool = False) -> None:
        self._responses, self.tokens = [*responses], list[bytes]()
        self._store = SimpleNamespace(random=Random(0), now_ms=lambda: 0.0, has_regions=has_regions)

    async def call(self, request: Request, reply_type: Any, deadline_ms: float) -> Any:
        if isinstance(request, Get):
            return encode(10 * len(self.tokens))
        assert isinstance(request, Write)
        self.tokens.append(request.token)
        if isinstance(response := self._responses.pop(0), Exception):
            raise response
        return response

    def update(self, fn: Update) -> Written:
        target = Target(TableRef("tallies", None), b"k", b"")
        return asyncio.run(RemoteTables(self, self._store).update(target, fn, 1000.0))


def add_one(old: int) -> int:
    return old + 1


def add_to_zero(old: int) -> int:
    if old:
        raise ValueError("not zero")
    return 1


@pytest.mark.parametrize(
    ("responses", "new"),
    [
        ((LOST, DONE), 1),
        ((LOST, REPLAY), 1),
        ((LOST, CHANGED, DONE), 21),
        ((LOST, CHANGED, REPLAY), 1),
    ],
)
def test_it_returns_the_attempt_that_committed(responses: tuple[Any, ...], new: int) -> None:
    service = ScriptedService(*responses)
    written = service.update(add_one)
    assert (written.old, written.new) == (new - 1, new)
    assert service.tokens == [service.tokens[0]] * len(responses)
    assert service.tokens[0]


@pytest.mark.parametrize(
    ("fn", "responses"),
    [
        (add_one, (LOST, CHANGED, LOST, REPLAY)),
        (add_one, (LOST, FULL)),
        (add_to_zero, (LOST, CHANGED, CHANGED)),
    ],
)
def test_a_later_failure_leaves_the_outcome_open(fn: Update, responses: tuple[Any, ...]) -> None:
    with pytest.raises(OutcomeUnknown):
        ScriptedService(*responses).update(fn)


def test_a_replayed_put_does_not_invent_its_old_value() -> None:
    written = ScriptedService(LOST, REPLAY).update(Replace(5))
    assert written.new == 5
    with pytest.raises(OutcomeUnknown):
        _ = written.old


def test_a_write_without_a_token_is_sent_once() -> None:
    regional, full = ScriptedService(LOST, has_regions=True), ScriptedService(FULL, LOST)
    for service in regional, full:
        with pytest.raises(OutcomeUnknown):
            service.update(Replace(None))
    assert regional.tokens == full.tokens[1:] == [b""]
