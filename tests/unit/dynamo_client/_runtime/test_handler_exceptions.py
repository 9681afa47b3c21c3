"""A signal handler's exception reaches the caller unchanged, wherever it interrupts a call."""

import gc
import itertools
import signal
import sys
from dataclasses import dataclass
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from dynamo_client import sync
from dynamo_client.django.cache import DynamoCache
from dynamo_client.django.tables import get_client
from dynamo_node import ThreadedCluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("patient_nodes"),
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
]


class TimeLimit(Exception):
    pass


class LikeBadData(ValueError, TypeError):
    pass


@dataclass
class Order:
    placed: datetime


ORDER = Order(datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")))
CALLS = {
    "typed set": lambda db, _: (db.mapping("ledger", sync.typed(Order)).set, "order", ORDER),
    "typed get": lambda db, _: (db.mapping("ledger", sync.typed(Order)).get, "order"),
    "document": lambda db, _: (db.table("document").set("set").get,),
    "transactional": lambda db, _: (db.transactions.table("items").get, "order"),
    "cache get": lambda _, cache: (cache.get, "hits"),
    "cache get_many": lambda _, cache: (cache.get_many, ["hits"]),
    "cache set_many": lambda _, cache: (cache.set_many, {"a": ORDER}),
    "cache add": lambda _, cache: (cache.add, "hits", 0),
    "cache incr": lambda _, cache: (cache.incr, "hits"),
}


@pytest.fixture(scope="module")
def clients():
    with (
        ThreadedCluster(nodes=1) as cluster,
        get_client(url := f"dynamo://{cluster.seeds}?timeout_ms=20000") as db,
    ):
        cache = DynamoCache(url, {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
        cache.set("hits", 0, None)
        db.transactions.create_table("items")
        db.transactions.table("items").put("order", ORDER.placed)
        db.mapping("ledger", sync.typed(Order))["order"] = ORDER
        db.table("document").set("set").add(ORDER.placed)
        yield db, cache


def interrupt(point, error, call, *arguments):
    """Run a handler at the call's nth step. Return where that was, and what the call raised."""
    steps, place = itertools.count(), None

    def handle(number, frame):
        raise error

    def profile(frame, event, _):
        nonlocal place
        is_finalizer = frame.f_code.co_name in ("__del__", "<genexpr>", "_remove")
        if event in ("call", "c_return") and not is_finalizer and next(steps) == point:
            place = repr(frame)
            handle(signal.SIGALRM, sys._getframe())

    gc.disable()  # Python discards an exception in a finalizer
    try:
        sys.setprofile(profile)
        call(*arguments)
    except Exception as raised:
        return place, raised
    finally:
        sys.setprofile(None)
        gc.enable()
    return place, None


@pytest.mark.rotating(4)
@pytest.mark.parametrize("stride", [41, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize("kind", [TimeLimit, TimeoutError, LikeBadData])
@pytest.mark.parametrize("name", CALLS)
def test_it_is_neither_translated_nor_ignored(clients, name, kind, stride):
    (call, *arguments), lost = CALLS[name](*clients), []
    for point in itertools.count(0, stride):
        for _ in range(3):  # a call that finds the connection busy takes few steps in this thread
            call(*arguments)
            place, raised = interrupt(point, error := kind(), call, *arguments)
            if place:
                break
        else:
            break
        if raised is not error:
            lost.append(f"{place}: {raised!r}")
    error = raised = None
    gc.collect()  # coroutines that were interrupted before they began warn here, not later
    assert not lost, "\n".join(lost)


def test_bad_data_is_reported_while_the_application_handles_an_interrupt(clients):
    def handle(number, frame):
        raise TimeLimit

    try:
        handle(signal.SIGALRM, sys._getframe())
    except TimeLimit:
        with pytest.raises(sync.KeyTooLarge):
            clients[0].strong("ledger").get("")


def test_the_applications_own_translation_of_an_interrupt_is_kept(clients):
    def handle(number, frame):
        raise TimeLimit

    def give_up(transaction):
        try:
            handle(signal.SIGALRM, sys._getframe())
        except TimeLimit as error:
            raise LookupError from error

    with pytest.raises(LookupError):
        clients[0].transact(give_up)
