"""The interface of locks, in each client. `test_lock_leases.py` tests faults."""

import asyncio
import os
import pickle
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from datetime import timedelta
from inspect import signature
from typing import Any

import pytest
from drivers.table_operations import enter, settle
from fakes.cluster_thread import cluster_thread
from timing.polling import pause

from dynamo_client import (
    JSON,
    RAW,
    CannotEncode,
    Client,
    Closed,
    InvalidRequest,
    LeaseLost,
    LockHeld,
    connect,
    sync,
    typed,
)
from dynamo_client._requests.lock_wait import LOCK_WAIT_MS


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with cluster_thread() as cluster:
        yield cluster.seeds


@pytest.fixture
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds) as db:
        yield db


def test_the_blocking_client_holds_releases_and_counts_up(db: sync.Database) -> None:
    table = db.strong("ledger")
    with table.lock("count") as first:
        first.check()
        assert table.get("count").value.endswith(f":{os.getpid()}")
        with pytest.raises(LockHeld) as caught, table.lock("count", wait_ms=0):
            pytest.fail("two holders")
        assert pickle.loads(pickle.dumps(caught.value)).value == table.get("count").value
        with pytest.raises(InvalidRequest, match="used already"), first:
            pytest.fail("two holders")
        with table.lock("count", sort_key="other", wait_ms=0):
            assert first.is_held
    with pytest.raises(KeyError), table.lock("count", wait_ms=0) as second:
        raise KeyError
    assert second.token > first.token
    assert not any([first.is_held, second.is_held, table.get("count")])


@pytest.mark.slow
def test_the_blocking_client_renews_while_its_caller_is_busy(seeds: str, db: sync.Database) -> None:
    observer = db.strong("ledger")
    with sync.Client(seeds) as idle, idle.strong("ledger").lock("renewed", ttl="8s") as lock:
        first = observer.expires_at("renewed")
        while observer.expires_at("renewed") == first:
            threading.Event().wait(0.1)
            lock.check()


def test_the_blocking_client_reports_a_loss_at_the_end(db: sync.Database) -> None:
    table = db.strong("ledger")
    with pytest.raises(LeaseLost), table.lock("lost"):
        table.delete("lost")
    with pytest.raises(KeyError) as caught, table.lock("lost"):  # noqa: PT012
        table.delete("lost")
        raise KeyError
    assert "is not held" in caught.value.__notes__[0]
    with pytest.raises(LeaseLost, match="closed"), table.lock("closed"):
        db.close()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_neither_holds_nor_releases(db: sync.Database) -> None:
    table = db.strong("ledger")
    with table.lock("forked") as lock:
        if (child := os.fork()) == 0:
            status = 1
            try:
                was_held = lock.is_held
                lock.__exit__(None, None, None)
                status = int(was_held)
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        assert table.get("forked").version == lock.token


async def test_tasks_of_the_module_level_client_take_turns(seeds: str) -> None:
    tokens: list[int] = []

    async def work() -> None:
        async with client.strong("ledger").lock("turns") as lock:
            tokens.append(lock.token)
            await client.strong("ledger").get("turns")
            tokens.append(lock.token)

    async with Client(seeds) as client:
        await asyncio.gather(work(), work(), work())
    assert tokens == sorted([*set(tokens)] * 2)
    assert len(tokens) == 6


async def test_the_holder_is_written_with_the_codec_of_the_table(seeds: str) -> None:
    async with connect(seeds) as db:
        other = db.strong("ledger", typed(list[int]))
        for codec, holder in ((JSON, None), (RAW, None), (typed(int), 7)):
            table = db.strong("ledger", codec)
            async with table.lock("codec", holder=holder):
                assert (await table.get("codec")).value
                with pytest.raises(LockHeld):  # although it cannot decode the holder
                    async with other.lock("codec", holder=[1], wait_ms=0):
                        pytest.fail("two holders")
        with pytest.raises(CannotEncode, match="holder="):
            table.lock("codec")


@pytest.mark.parametrize(
    "options",
    [
        *({"ttl": ttl} for ttl in (None, "never", "keep", 0.5, timedelta(milliseconds=999))),
        *({"wait_ms": wait_ms} for wait_ms in (-1, None, "5s", True, float("nan"))),
    ],
    ids=str,
)
def test_a_bad_option_is_refused(db: sync.Database, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest, match=next(iter(options))):
        db.strong("ledger").lock("options", **options)


def test_a_lock_outside_a_with_statement_is_not_held(db: sync.Database) -> None:
    lock = db.strong("ledger").lock("unused")
    assert not lock.is_held
    with pytest.raises(LeaseLost, match="`with`"):
        lock.check()
    with pytest.raises(InvalidRequest, match="`with`"):
        print(lock.token)


@pytest.mark.parametrize("client", [connect, Client, sync.connect, sync.Client])
@pytest.mark.parametrize("opener", ["strong", "mapping"])
async def test_acquire_release_and_locked(seeds: str, client: Any, opener: str) -> None:
    async with enter(client(seeds, timeout_ms=20_000)) as db:
        table = getattr(db, opener)("ledger")
        lock, rival, tokens = table.lock("explicit"), table.lock("explicit"), []
        with pytest.raises(InvalidRequest, match="acquire"):
            await settle(lock.release())
        for _ in range(2):
            assert await settle(rival.locked()) is False
            assert await settle(lock.acquire()) is True
            assert await settle(rival.locked()) is True
            assert await settle(rival.acquire(blocking=False)) is False
            assert await settle(rival.acquire(wait_ms=20)) is False
            with pytest.raises(InvalidRequest, match="for each holder"):
                await settle(lock.acquire())
            with pytest.raises(InvalidRequest, match="acquire"):
                await settle(rival.release())
            assert (lock.is_held, rival.is_held) == (True, False)
            tokens.append(lock.token)
            await settle(lock.release())
        assert tokens[0] < tokens[1]
        assert await settle(rival.acquire())
        await settle(table.delete("explicit"))
        with pytest.raises(LeaseLost):
            await settle(rival.release())
        async with enter(table.lock("explicit")) as held:
            with pytest.raises(InvalidRequest, match="acquire"):
                await settle(held.release())


@pytest.mark.slow
async def test_a_lock_that_is_acquired_again_is_renewed(seeds: str) -> None:
    async with connect(seeds, timeout_ms=20_000) as db:
        table = db.strong("ledger")
        lock = table.lock("again", ttl="6s")
        await lock.acquire()
        await lock.release()
        await lock.acquire()
        first = await table.expires_at("again")
        while await table.expires_at("again") == first:
            await pause()
            lock.check()
        waiter = asyncio.create_task((rival := table.lock("again")).acquire())
        await lock.release()
        assert await waiter
        await rival.release()


CLIENTS = [connect, Client, sync.connect, sync.Client]


@asynccontextmanager
async def start_worker(client: Any) -> AsyncIterator[Any]:
    """Yield a function that makes each call in the same other task or thread."""
    if client in (sync.connect, sync.Client):
        with ThreadPoolExecutor(1) as pool:
            yield lambda call: asyncio.wrap_future(pool.submit(call))
        return
    calls: asyncio.Queue[Any] = asyncio.Queue()

    async def serve() -> None:
        while True:
            call, result = await calls.get()
            try:
                result.set_result(await call())
            except InvalidRequest as error:
                result.set_exception(error)

    def submit(call: Any) -> asyncio.Future[Any]:
        result: asyncio.Future[Any] = asyncio.Future()
        calls.put_nowait((call, result))
        return result

    task = asyncio.create_task(serve())
    try:
        yield submit
    finally:
        task.cancel()


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_refused_caller_cannot_release_a_shared_object(seeds: str, client: Any) -> None:
    async with enter(client(seeds, timeout_ms=20_000)) as db, start_worker(client) as other:
        lock = db.strong("ledger").lock("shared")
        await settle(lock.acquire())
        with pytest.raises(InvalidRequest, match="for each holder"):
            await other(lock.acquire)
        for _ in range(2):  # nor a later acquisition
            with pytest.raises(InvalidRequest, match="cannot release"):
                await other(lock.release)
            assert lock.is_held
            await settle(lock.release())
            await settle(lock.acquire())
        await settle(lock.release())
        assert await other(lock.acquire)
        await other(lock.release)
        assert not await settle(lock.locked())


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_lock_can_be_handed_over(seeds: str, client: Any) -> None:
    async with enter(client(seeds, timeout_ms=20_000)) as db, start_worker(client) as other:
        lock = db.strong("ledger").lock("handed")
        await other(lock.acquire)
        await settle(lock.release())
        await settle(lock.acquire())
        await other(lock.release)
        assert not await settle(lock.locked())


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("opener", ["strong", "mapping"])
async def test_only_a_chosen_wait_ends_without_the_lock(
    seeds: str, client: Any, opener: str
) -> None:
    """`test_lock_leases.py` lets the default wait pass, in virtual time."""
    async with enter(client(seeds, timeout_ms=20_000)) as db:
        table = getattr(db, opener)("ledger")
        assert signature(table.lock).parameters["wait_ms"].default is LOCK_WAIT_MS
        async with enter(table.lock("chosen")):
            assert await settle(table.lock("chosen", wait_ms=20).acquire()) is False


@pytest.mark.parametrize("client", CLIENTS)
async def test_closing_the_client_ends_a_hold_and_a_wait(seeds: str, db: Any, client: Any) -> None:
    async with start_worker(client) as other:
        async with enter(client(seeds, timeout_ms=20_000)) as closing:
            table = closing.strong("ledger")
            lock = table.lock("closing")
            await settle(lock.acquire())
            waiter = other(table.lock("closing").acquire)
            assert (await asyncio.wait([waiter], timeout=0.05))[1]
        with pytest.raises(Closed):
            await waiter
    with pytest.raises(LeaseLost, match="closed"):
        lock.check()
    with pytest.raises(Closed):
        await settle(lock.release())
    db.strong("ledger").delete("closing", if_version=lock.token)
