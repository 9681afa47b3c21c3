"""The blocking client's requests in the calling thread: hand-over, interrupts and nesting."""

import asyncio
import gc
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

import pytest
from fakes.cluster import hang_up, silent
from fakes.cluster_thread import ClusterThread, cluster_thread
from timing.interrupts import interrupt_at

from dynamo.messages.kv import PUT, REPLICA_GET
from dynamo_client import Closed, Codec, DynamoError, OutcomeUnknown
from dynamo_client.sync import RAW, Database, Table, connect

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="borrowing needs epoll")


@pytest.fixture
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def db(cluster: ClusterThread) -> Iterator[Database]:
    with connect(cluster.seeds) as db:
        yield db


@pytest.fixture
def explicit_collections() -> Iterator[None]:
    """Python discards an interrupt in a finalizer, and cannot warn of an unawaited coroutine that
    it collects inside a named tuple's constructor, which has no builtins."""
    gc.disable()
    yield
    gc.enable()


def hooked(db: Database, hook: Callable[[], object]) -> Table:
    """Return a table whose puts call `hook` in the thread that starts the request."""

    def encode(value: bytes) -> bytes:
        hook()
        return value

    return db.table("session", Codec("hooked", encode, bytes))


def put_until_borrowed(db: Database, hook: Callable[[], object]) -> None:
    """Call `hook` once from inside a request that the calling thread runs itself."""
    caller, calls = threading.current_thread(), []

    def in_caller() -> None:
        if threading.current_thread() is caller:
            calls.append(hook())

    table = hooked(db, in_caller)
    for _ in range(1000):
        table.put("outer", b"outer")
        if calls:
            return
    pytest.fail("no request ran in the calling thread")


def test_an_idle_connection_runs_requests_in_the_calling_thread(db: Database) -> None:
    put_until_borrowed(db, lambda: None)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(put_until_borrowed, db, lambda: None).result()


def test_the_callers_event_loop_is_left_in_place(db: Database) -> None:
    async def application() -> None:
        loop = asyncio.get_running_loop()
        put_until_borrowed(db, lambda: None)
        assert asyncio.get_running_loop() is loop

    asyncio.run(application())


@pytest.mark.parametrize("fault", [silent, hang_up])
def test_reads_and_writes_fail_over(db: Database, cluster: ClusterThread, fault: Any) -> None:
    table = db.table("session")
    table.put("k", 0, w=3)
    for number, name in enumerate(("n1", "n2", "n3"), 1):
        cluster.do(lambda it, name=name: it[name].rule(REPLICA_GET, fault, times=1))
        assert table.get("k").value == 0
        cluster.do(lambda it, name=name: it[name].rule(PUT, fault, times=1))
        table.put("other", number)
        cluster.do(lambda it, name=name: it[name].clear())
    assert table.get("other").value == 3


@pytest.mark.slow
def test_threads_get_their_own_results_and_context(db: Database) -> None:
    prefix: ContextVar[bytes] = ContextVar("prefix")
    table = db.table("session", Codec("prefixed", lambda value: prefix.get() + value, bytes))

    def work(number: int) -> None:
        prefix.set(b"%d:" % number)
        for step in range(15):
            table.put(str(number), b"%d" % step)
            assert table.get(str(number)).value == b"%d:%d" % (number, step)

    with ThreadPoolExecutor(12) as pool:
        results = pool.map(work, range(1, 13))
        work(0)
        list(results)


def test_a_waiting_request_does_not_hold_up_others(db: Database, cluster: ClusterThread) -> None:
    cluster.do(lambda it: [node.rule(PUT, silent) for node in it.nodes.values()])
    started = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        stuck = pool.submit(hooked(db, started.set).put, "k", b"")
        started.wait()
        assert not db.table("cart").get("k").found
        assert not stuck.done()
        db.close()
        assert isinstance(stuck.exception(), OutcomeUnknown)


def test_close_ends_every_threads_request(db: Database) -> None:
    table, running = db.table("cart"), threading.Barrier(9)

    def work() -> None:
        running.wait()
        while True:
            table.get("k")

    with ThreadPoolExecutor(8) as pool:
        workers = [pool.submit(work) for _ in range(8)]
        running.wait()
        table.get("k")
        db.close()
        assert all(isinstance(worker.exception(), DynamoError) for worker in workers)


@pytest.mark.slow
def test_a_signal_handler_can_make_requests(db: Database) -> None:
    table = db.table("session", RAW)
    previous = signal.signal(signal.SIGUSR1, lambda *_: table.put("inner", b"inner"))
    try:
        put_until_borrowed(db, lambda: signal.raise_signal(signal.SIGUSR1))
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert [table.get(key).value for key in ("inner", "outer")] == [b"inner", b"outer"]


@pytest.mark.slow
def test_a_signal_handler_can_close_the_database(db: Database) -> None:
    with pytest.raises(DynamoError):  # noqa: PT012 (the interrupted put may still succeed)
        put_until_borrowed(db, db.close)
        db.status()
    with pytest.raises(Closed):
        db.status()


@pytest.mark.slow
@pytest.mark.usefixtures("explicit_collections")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    ("kind", "stride"),
    [
        (TimeoutError, 11),
        *(
            pytest.param(kind, 1, marks=pytest.mark.long)
            for kind in (KeyboardInterrupt, TimeoutError, Exception)
        ),
    ],
)
def test_an_interrupt_anywhere_reaches_the_caller_and_spares_the_connection(
    cluster: ClusterThread, kind: type[BaseException], stride: int
) -> None:
    with connect(cluster.seeds) as db:
        assert interrupt_everywhere(db, kind, stride) > 50
        put_until_borrowed(db, lambda: None)
    del db
    gc.collect()  # coroutines that were interrupted before they began warn here, not later


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.usefixtures("explicit_collections")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError])
def test_an_interrupt_of_a_request_that_is_handed_over_reaches_the_caller(
    cluster: ClusterThread, kind: type[BaseException], request: pytest.FixtureRequest
) -> None:
    previous = signal.signal(signal.SIGUSR1, print)
    request.addfinalizer(lambda: signal.signal(signal.SIGUSR1, previous))
    with connect(cluster.seeds) as db, ThreadPoolExecutor(1) as pool:
        pool.submit(db.table("session").get, "k").result()  # now the main thread never borrows
        for _ in range(3):  # a caller wakes the loop's thread only if that is asleep
            assert interrupt_everywhere(db, kind, 1) > 30
    del db
    gc.collect()


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.usefixtures("explicit_collections")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("stride", [13, pytest.param(1, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", ["update", "lock"])
def test_an_interrupt_anywhere_leaves_no_item_locked(
    cluster: ClusterThread, monkeypatch: pytest.MonkeyPatch, name: str, stride: int
) -> None:
    monkeypatch.setattr("dynamo_client.locks.WAKE_CHECK_MS", 10.0)
    with connect(cluster.seeds) as db:
        table, kept = db.strong("ledger"), []

        def hold() -> None:
            kept.append(table.lock("k", ttl="1h", wait_ms=20_000))  # as a traceback would
            with kept[-1]:
                pass

        request = hold if name == "lock" else lambda: table.update("k", lambda _: 1)
        request()
        point = misses = 0
        while misses < 5:
            if interrupt_at(point, KeyboardInterrupt(), request):
                point, misses = point + stride, 0
                request()
            else:
                misses += 1
        assert point > 50
    gc.collect()


@pytest.mark.slow
@pytest.mark.usefixtures("explicit_collections")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("stride", [17, pytest.param(1, marks=pytest.mark.long)])
@pytest.mark.parametrize("is_late", [False, True])
def test_an_interrupted_get_never_answers_the_next(
    cluster: ClusterThread, monkeypatch: pytest.MonkeyPatch, is_late: bool, stride: int
) -> None:
    """A late first round is continued by its state machine."""
    slack_ms = -1000.0 if is_late else 1000.0
    monkeypatch.setattr("dynamo_client._requests.first_round.TIMER_RESOLUTION_MS", slack_ms)
    with connect(cluster.seeds) as db:
        table = db.table("session", RAW)
        for key in (b"interrupted", b"next"):
            table.put(key, key, w=3)
        point = misses = 0
        while misses < 10:
            put_until_borrowed(db, lambda: None)
            if interrupt_at(point, KeyboardInterrupt(), lambda: table.get("interrupted")):
                point, misses = point + stride, 0
            else:
                misses += 1
            assert asyncio._get_running_loop() is None
            assert table.get("next").value == b"next"
        assert point > 10
    gc.collect()


@pytest.mark.slow
def test_a_lock_whose_exit_is_skipped_is_released(db: Database) -> None:
    def interrupt_exit(frame: Any, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name == "__exit__":
            raise KeyboardInterrupt

    table = db.strong("ledger")
    explicit = table.lock("other", ttl="1h")
    assert hasattr(explicit, "__exit__")
    explicit.__enter__()
    with pytest.raises(KeyboardInterrupt), table.lock("k", ttl="1h") as first:
        sys.setprofile(interrupt_exit)
    with table.lock("k", wait_ms=20_000):
        assert not first.is_held
        assert explicit.is_held


def interrupt_everywhere(db: Database, kind: type[BaseException], stride: int) -> int:
    """Interrupt a request at every `stride`th place, and return the number of places."""
    table = db.session().table("session", RAW)

    def request() -> None:
        table.put("interrupted", b"value")
        table.update("interrupted", lambda _: b"updated")

    point = misses = 0
    while misses < 10:  # a request that is handed over has fewer places
        if not interrupt_at(point, kind(), request):
            misses += 1
            continue
        assert asyncio._get_running_loop() is None
        table.put("check", b"%d" % point)
        assert table.get("check").value == b"%d" % point
        point, misses = point + stride, 0
    return point
