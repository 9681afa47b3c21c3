"""Which thread runs each request of the blocking client, and what an interrupt leaves behind."""

import asyncio
import gc
import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from inspect import getmembers, isfunction
from typing import Any

import pytest
from timing.interrupts import interrupt_at

from dynamo.transactions.engine.commit import _Attempt
from dynamo.util.build import BUILD
from dynamo_client import sync
from dynamo_client._runtime.blocking_request import BlockingRequest
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.locks import Lock
from dynamo_node import ThreadedCluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="borrowing needs epoll"),
]

KEYS = ["a", "b", "c", "d"]
ATTEMPTS = 40


def add_to_both(transactions: Any) -> None:
    table = transactions.table("items")
    transactions.write([(table, key, lambda old: (old or 0) + 1) for key in "xy"])


def change_in_a_batch(part: Any) -> None:
    with part.atomic() as batch:
        batch.flag("f").enable()


SUBJECTS: dict[str, Callable[[Any], Any]] = {
    "plain": lambda db: db.table("session"),
    "strong": lambda db: db.strong("ledger"),
    "items": lambda db: db.transactions.table("items"),
    "transactions": lambda db: db.transactions,
    "map": lambda db: db.table("documents").map("k"),
    **{
        kind: lambda db, kind=kind: getattr(db.table("documents").map("k"), kind)(kind)
        for kind in ("counter", "set", "register", "flag", "maximum")
    },
}
TABLE_CALLS: dict[str, Callable[[Any], object]] = {
    "get": lambda it: it.get("a"),
    "put": lambda it: it.put("a", 1),
    "delete": lambda it: it.delete("gone"),
    "update": lambda it: it.update("a", lambda _: 1),
    "compare_and_set": lambda it: it.compare_and_set("a", 1, 1),
    "increment": lambda it: it.increment("number"),
    "touch": lambda it: it.touch("a", ttl="1h"),
    "get_and_touch": lambda it: it.get_and_touch("a", ttl="1h"),
    "expires_at": lambda it: it.expires_at("a"),
    "prepare": lambda it: it.prepare("a"),
    "batch_get": lambda it: it.batch_get(KEYS),
    "batch_put": lambda it: it.batch_put([(key, 1) for key in KEYS]),
    "batch_delete": lambda it: it.batch_delete([(key, "gone") for key in KEYS]),
    "query": lambda it: list(it.query("a")),
    "query_index": lambda it: list(it.query_index("by-owner", "a")),
    "scan": lambda it: list(it.scan(limit=1)),
    "read": lambda it: it.read([(it.table("items"), key) for key in KEYS]),
    "write": add_to_both,
    "transact": lambda it: it.transact(lambda tx: tx.get(it.table("items"), "a")),
}
DOCUMENT_CALLS: dict[str, Callable[[Any], object]] = {
    "get": lambda it: it.get(),
    "add": lambda it: it.add(1),
    "put": lambda it: it.put(1),
    "remove": lambda it: it.remove("a"),
    "clear": lambda it: it.clear(),
    "enable": lambda it: it.enable(),
    "disable": lambda it: it.disable(),
    "atomic": lambda it: hasattr(it, "flag") and change_in_a_batch(it),
}
NO_REQUEST = {"counter", "set", "map", "register", "flag", "maximum", "minimum", "table", "lock"}
NO_REQUEST |= {"batch_writer", "memoize"}
STREAMS = {"watch", "group", "read_log", "log_position", "list_logs"}
ADMINISTRATION = {
    *("create_table", "describe_table", "list_tables", "drop_table", "move_table", "use_nodes"),
    *("create_index", "drop_index", "measure_backfill", "describe_regions", "alter_table"),
    *("maintain", "sweep", "flush", "grant", "convert_grants"),
}
STARTS_TASKS = {
    "items": {"put", "delete", "update", "compare_and_set", "batch_put", "batch_delete"},
    "transactions": {"read", "write"},
}
"""The main thread hands these over at their first task."""


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(3) as cluster:
        with sync.connect(cluster.seeds) as db:
            db.create_table("documents", conflict_rule="crdt")
            db.transactions.create_table("items", indexes=[sync.Index("by-owner", "owner")])
            for name in "plain", "strong", "items":
                TABLE_CALLS["batch_put"](SUBJECTS[name](db))
        yield cluster.seeds


@pytest.fixture
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds) as db:
        yield db


@pytest.fixture
def is_stepped(db: sync.Database, monkeypatch: pytest.MonkeyPatch) -> Callable[..., bool]:
    """Return a test of whether a call on the idle connection ends without the loop's thread."""
    if BUILD == "compiled":
        pytest.skip("calls between compiled modules cannot be patched")
    waits, wait = Counter[int](), BlockingRequest.wait
    monkeypatch.setattr("dynamo_client._runtime.dispatcher.BORROW_S_MAX", 5.0)
    monkeypatch.setattr(
        BlockingRequest, "wait", lambda it: waits.update([threading.get_ident()]) or wait(it)
    )

    def runs_alone(call: Callable[[], object]) -> bool:
        before = waits[threading.get_ident()]
        call()
        return waits[threading.get_ident()] == before

    def attempt(call: Callable[[], object], attempts: int = ATTEMPTS) -> bool:
        """A keepalive, or a probe after a slow response, can take the loop at any time."""
        for _ in range(attempts):
            any(runs_alone(partial(db.table("session").get, "a")) for _ in range(ATTEMPTS))
            if runs_alone(call):
                return True
        return False

    return attempt


@pytest.mark.parametrize("name", SUBJECTS)
def test_every_request_runs_in_its_callers_thread(db: Any, is_stepped: Any, name: str) -> None:
    subject = SUBJECTS[name](db)
    calls = DOCUMENT_CALLS if hasattr(subject, "atomic") else TABLE_CALLS
    public = {each for each, _ in getmembers(type(subject), isfunction) if each[0] != "_"}
    requests = public - NO_REQUEST - STREAMS - ADMINISTRATION
    assert requests <= calls.keys(), "give each new method a call or a category above"

    def find_handed_over(methods: set[str]) -> set[str]:
        return {each for each in sorted(methods) if not is_stepped(partial(calls[each], subject))}

    assert not find_handed_over(requests - STARTS_TASKS.get(name, set()))
    with ThreadPoolExecutor(1) as pool:
        assert not pool.submit(find_handed_over, requests).result()


def test_a_lock_is_taken_and_released_in_its_callers_thread(db: Any, is_stepped: Any) -> None:
    table, held = db.strong("ledger"), list[Any]()

    def take() -> None:
        held.append(table.lock(f"lock {len(held)}", ttl="1h").__enter__())

    def release() -> None:
        held.pop().__exit__(None, None, None)

    assert is_stepped(take)
    assert any(take() or is_stepped(release, 1) for _ in range(ATTEMPTS))


@contextmanager
def watching(db: Any) -> Iterator[None]:
    """Keep another thread waiting for a change, which it must get at the end."""
    table, calls = db.table("cart"), db._database._router.calls
    changes = table.watch(patience_ms=600_000)
    while changes.poll(1) or not calls.long_polls:
        pass
    with ThreadPoolExecutor(1) as pool:
        pool.submit(db.check).result()
        change = pool.submit(changes.poll, 600_000)
        try:
            yield
        finally:
            table.put("end", 1)
        assert change.result().key == b"end"


@pytest.fixture
def default_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the test runner's signal handlers."""
    monkeypatch.setattr("dynamo_client._runtime.dispatcher._SIGNALS", [signal.SIGUSR2])


@pytest.mark.usefixtures("default_handlers")
def test_an_open_watch_leaves_the_connection_idle(db: Any, is_stepped: Any) -> None:
    read = SUBJECTS["map"](db).get
    with watching(db):
        assert is_stepped(lambda: [read() for _ in range(3)])
        previous = signal.signal(signal.SIGUSR2, print)  # it could wait for the watching thread
        try:
            assert not is_stepped(read, 1)
        finally:
            signal.signal(signal.SIGUSR2, previous)


def test_a_task_in_the_callers_thread_ends_a_choice_of_owners(db: Any, is_stepped: Any) -> None:
    calls, seen = db._database._router.calls, list[int]()

    async def request() -> None:
        await asyncio.sleep(0)
        before = calls.changes
        await asyncio.create_task(asyncio.sleep(0))  # like a refresh of the ring
        seen.append(calls.changes - before)

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(is_stepped, partial(db._connector.call, request)).result()
    assert seen[-1] > 0


def test_a_stepped_request_can_use_timeouts_and_task_groups(db: Any) -> None:
    async def fail() -> None:
        raise KeyError

    async def run_group() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
            await asyncio.Event().wait()

    async def request() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.001):
                await asyncio.Event().wait()
        with pytest.raises(ExceptionGroup):
            await run_group()

    async def application() -> None:
        task = asyncio.current_task()
        db._connector.call(request)
        assert asyncio.current_task() is task

    asyncio.run(application())
    with ThreadPoolExecutor(1) as pool:
        pool.submit(db._connector.call, request).result()


@pytest.mark.usefixtures("default_handlers")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("stride", [97, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "name", ["counter.add", "plain.batch_put", "strong.batch_put", "transactions.write"]
)
def test_an_interrupt_spares_later_requests_and_a_watch(
    db: Any, is_stepped: Any, name: str, stride: int
) -> None:
    subject, method = name.split(".")
    request = partial((DOCUMENT_CALLS | TABLE_CALLS)[method], SUBJECTS[subject](db))
    point = misses = 0
    gc.disable()  # Python discards an interrupt in a finalizer
    try:
        with watching(db):
            while misses < 5:
                request()
                db.transactions.flush()
                is_stepped(bool)  # waits until the connection is idle
                if interrupt_at(point, (TimeoutError, KeyboardInterrupt)[point % 2](), request):
                    point, misses = point + stride, 0
                else:
                    misses += 1
    finally:
        gc.enable()
    x, y = db.transactions.read([(db.transactions.table("items"), key) for key in "xy"])
    assert x == y
    db.close()
    gc.collect()  # coroutines that were interrupted before they began warn here, not later


@contextmanager
def signal_in(function: Any, error: type[BaseException]) -> Iterator[list[str]]:
    """Run a raising signal handler when this thread next enters a function, and list that entry."""
    entries: list[str] = []

    def handle(*_: object) -> None:
        raise error

    def profile(frame: Any, event: str, _: object) -> None:
        if event == "call" and frame.f_code is function.__code__:
            entries.append(event)
            signal.raise_signal(signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, handle)
    sys.setprofile(profile)
    try:
        yield entries
    finally:
        sys.setprofile(None)
        signal.signal(signal.SIGUSR1, previous)


@pytest.mark.parametrize("name", ["plain", "strong", "items"])
@pytest.mark.parametrize(("method", "function"), [("batch_get", "decode"), ("batch_put", "encode")])
def test_a_signal_handlers_error_is_not_an_items_error(
    db: Any, is_stepped: Any, name: str, method: str, function: str
) -> None:
    request = partial(TABLE_CALLS[method], SUBJECTS[name](db))
    convert = getattr(sync.MSGPACK, function)
    SUBJECTS[name](db).put("b", 255)  # like a timestamp, it has no shortcut past the codec
    request()
    for _ in range(ATTEMPTS):
        is_stepped(bool)
        with suppress(TimeoutError), signal_in(convert, TimeoutError) as entries:
            request()
            assert not entries, "the handler's error was discarded"
        if entries:
            return
    pytest.fail("the request never ran in this thread")


def test_ctrl_c_that_closes_the_client_frees_a_lock(db: Any, seeds: str, monkeypatch: Any) -> None:
    delete = Lock._delete

    async def delete_late(lock: Lock) -> None:
        for key in KEYS:
            await lock._table.get(key, sort_key=b"")
        await delete(lock)

    def run_program() -> None:
        with (
            sync.connect(seeds) as own,
            ExitStack() as stack,
            own.strong("ledger").lock("last", ttl="1h"),
        ):
            stack.enter_context(signal_in(LoopThread.call, KeyboardInterrupt))

    monkeypatch.setattr(Lock, "_delete", delete_late)
    with pytest.raises(KeyboardInterrupt):
        run_program()
    assert not db.strong("ledger").get("last")


def test_a_foreign_error_after_a_commit_does_not_undo_a_part(db: Any, monkeypatch: Any) -> None:
    """Job runners raise their time limits in worker threads, which run the commit."""
    commit = _Attempt._commit

    async def commit_and_fail(*arguments: Any) -> None:
        await commit(*arguments)
        raise TimeoutError

    monkeypatch.setattr(_Attempt, "_commit", commit_and_fail)
    table = db.transactions.table("items")
    with pytest.raises(TimeoutError):
        db.transactions.write([(table, key, lambda _: 1) for key in "pq"])
    db.transactions.flush()
    assert table.batch_get(["p", "q"]) == [1, 1]
