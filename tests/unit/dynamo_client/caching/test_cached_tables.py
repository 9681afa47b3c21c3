"""The read cache, and `in`."""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest
from mutations.request_rules import expect_detection
from plugins.compiled_build import patches_core

from dynamo.errors import Code, Failure
from dynamo_client import (
    Client,
    Field,
    InvalidRequest,
    OutcomeUnknown,
    ReadCache,
    connect,
    sync,
    sync_backups,
)
from dynamo_client._requests.put_retries import write_error
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.caching import own_writes
from dynamo_client.caching.read_cache import EncodedItem
from dynamo_client.codecs import JSON
from dynamo_node import Embedded, ThreadedCluster

pytestmark = pytest.mark.slow
each_kind = pytest.mark.parametrize("kind", ["lww", "strong"])
with_transactional = pytest.mark.parametrize("kind", ["lww", "strong", "transactional"])


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(3) as cluster:
        yield cluster


@pytest.fixture(scope="module", autouse=True)
def db(cluster: ThreadedCluster) -> Iterator[sync.Database]:
    with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        for rule in ("siblings", "lww", "strong", "crdt"):
            db.create_table(rule, conflict_rule=rule)
        db.transactions.create_table("transactional", expiry=Field("until", "number"))
        yield db


@pytest.fixture
def key() -> str:
    return uuid4().hex


def open_table(db: Any, kind: str, cache: ReadCache | None = None) -> Any:
    if kind == "transactional":
        return db.transactions.table(kind, cache=cache)
    return (db.strong if kind == "strong" else db.table)(kind, cache=cache)


def put_elsewhere(table: Any, key: str, value: object) -> None:
    """Write as another process would, without a mark."""
    marks = own_writes.MARKS[:]
    table.put(key, value)
    own_writes.MARKS[:] = marks


@each_kind
def test_a_hit_is_a_copy_and_needs_no_loop(
    db: sync.Database, kind: str, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = open_table(db, kind, cache := ReadCache("1h"))
    table.put(key, [1])
    table.get(key).value.append(2)
    monkeypatch.delattr(LoopThread, "run")
    table.get(key.encode()).value.append(3)
    assert key in table
    assert table.get(key).value == [1]
    assert (cache.hits, cache.misses, cache.hit_rate) == (3, 1, 0.75)


@each_kind
def test_every_write_of_the_process_is_seen(
    cluster: ThreadedCluster, db: sync.Database, kind: str, key: str
) -> None:
    table = open_table(db, kind, ReadCache("1h"))
    with sync.connect(cluster.seeds, timeout_ms=20_000) as other:
        writer = open_table(other, kind)
        assert key not in table
        writer.put(key, 1, ttl="1h")
        before = table.get(key).expires_at
        writer.touch(key, ttl="2h")
        assert table.get(key).expires_at > before
        assert writer.get_and_touch(key, ttl="3h").expires_at == table.get(key).expires_at
        writer.update(key, lambda _: 2)
        assert table.get(key).value == 2
        writer.batch_put([(key, 3), (key * 2, 4)])
        assert [each.get() for each in table.batch_get([key, key * 2, "-", key])] == [3, 4, None, 3]
        writer.delete(key)
        assert key not in table


@each_kind
def test_nothing_is_served_beyond_its_age_or_expiry(
    cluster: ThreadedCluster,
    db: sync.Database,
    kind: str,
    key: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    table, read_s = open_table(db, kind, ReadCache("1h")), own_writes.time.monotonic
    for ttl, limit_s in ("never", 3600), ("10m", 600):
        table.put(key, 1, ttl=ttl)
        table.get(key)
        with monkeypatch.context() as patch:
            for age_s in limit_s - 60, limit_s + 1:
                clock = SimpleNamespace(**vars(own_writes.time))
                clock.monotonic = partial(float, read_s() + age_s)
                patch.setattr("dynamo_client.caching.reads.time", clock)
                assert bool(table._table._get_locally(key, b"", None)) == (age_s < limit_s)
    cluster.advance_clock("11m")
    assert key not in table


def test_updates_sessions_conditions_and_locks_bypass_it(db: sync.Database, key: str) -> None:
    lww, strong = (open_table(db, kind, ReadCache("1h")) for kind in ("lww", "strong"))
    for table in lww, strong:
        table.get(key)
        put_elsewhere(table, key, 1)
        assert key not in table
        assert table.update(key, lambda _: sync.KEEP).value == 1
    assert lww.get(key, session=db.session())
    assert lww.get(key, r=2)
    assert lww.batch_get([key], r=2)[0]
    strong.delete(key, condition=lambda value: value == 1)
    with db.strong("strong", cache=(cache := ReadCache("1h"))).lock(key):
        assert cache.hits + cache.misses == 0


@with_transactional
def test_a_lock_holder_reads_nothing_that_was_cached_before(
    cluster: ThreadedCluster, db: sync.Database, kind: str, key: str
) -> None:
    table = open_table(db, kind, cache := ReadCache("1h"))
    table.get(key)
    put_elsewhere(table, key, 1)
    assert key not in table
    with sync.connect(cluster.seeds) as other, other.strong("strong").lock(f"lock {key}"):
        assert key in table
        table.get(key)
    assert (cache.hits, cache.misses) == (2, 2)


async def test_a_lock_invalidates_a_read_in_flight(cluster: ThreadedCluster, key: str) -> None:
    async with connect(cluster.seeds, timeout_ms=20_000) as db:
        table = db.table("lww", cache=ReadCache("1h"))

        async def load_across_a_lock(*_: object) -> list[EncodedItem]:
            async with db.strong("strong").lock(key):
                return [EncodedItem((), b"", 0)]

        await table._cached.get(key, b"", 20_000, load_across_a_lock)
        assert table._cached.find(key, b"") is None


@each_kind
def test_a_restore_by_another_process_is_seen(
    db: sync.Database, kind: str, key: str, tmp_path: Path
) -> None:
    table = open_table(db, kind, ReadCache("1h"))
    table.put(key, "saved")
    sync_backups.create_backup(db, tmp_path)
    table.put(key, "later")
    assert table.get(key).value == "later"
    marks, since_s = own_writes.MARKS[:], own_writes.CACHED_SINCE_S[kind]
    sync_backups.restore_table(db, tmp_path, kind, overwrite=True)
    own_writes.MARKS[:], own_writes.CACHED_SINCE_S[kind] = marks, since_s
    assert table.get(key).value == "saved"


def test_mutations_are_detected(
    cluster: ThreadedCluster, db: sync.Database, key: str, tmp_path: Path
) -> None:
    with expect_detection("caches outlive a lock"):
        test_a_lock_holder_reads_nothing_that_was_cached_before(cluster, db, "strong", key)
    with expect_detection("caches ignore a new epoch"):
        test_a_restore_by_another_process_is_seen(db, "lww", key, tmp_path)


def test_fetching_the_same_ring_again_keeps_the_entries(db: sync.Database, key: str) -> None:
    table = open_table(db, "lww", cache := ReadCache("1h"))
    table.get(key)
    db.tables()
    table.get(key)
    assert cache.hits == 1


def test_documents_and_siblings(db: sync.Database, key: str) -> None:
    documents = db.table("crdt", cache=(cache := ReadCache("1h")))
    for count in 1, 2:
        documents.counter(key).add()
        assert documents.get(key).value == documents.batch_get([key])[0].value == count
    assert cache.hits == 2
    carts = db.table("siblings", merge=sum, cache=cache)
    for count in 1, 2:
        carts.put(key, 1)
        assert carts.get(key).value == carts.batch_get([key])[0].value == count


def test_the_least_recently_used_is_evicted(db: sync.Database) -> None:
    table = db.table("lww", cache=(cache := ReadCache("1h", max_bytes=12_000)))
    table.batch_put([*((name, bytes(5000)) for name in "abc"), ("L", bytes(20_000))])
    assert all(name in table for name in "abacLaLb")
    assert cache.hits == 2
    assert 10_000 < cache.size_bytes <= 12_000


@with_transactional
async def test_concurrent_misses_share_a_read(
    cluster: ThreadedCluster, db: sync.Database, kind: str, key: str
) -> None:
    async with Client(cluster.seeds, timeout_ms=20_000) as client:
        table = open_table(client, kind, cache := ReadCache("1h"))
        assert not any(await asyncio.gather(*(table.get(key) for _ in range(20))))
        assert (cache.hits, cache.misses) == (19, 1)
        with pytest.raises(TypeError, match="await"):
            assert key in table
    table = open_table(db, kind, cache := ReadCache("1h"))
    with ThreadPoolExecutor(8) as threads:
        assert not any(threads.map(table.get, [f"{key}{at // 8}" for at in range(160)]))
    assert cache.misses == 20


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_read_that_a_write_overtook_is_not_shared(
    cluster: ThreadedCluster, key: str, is_cancelled: bool
) -> None:
    async with connect(cluster.seeds, timeout_ms=20_000) as db:
        table = open_table(db, "lww", ReadCache("1h"))
        load, has_read, may_return = table._load, asyncio.Event(), asyncio.Event()

        async def delay(*arguments: Any) -> Any:
            found = await load(*arguments)
            has_read.set()
            await may_return.wait()
            return found

        table._load = delay
        first = asyncio.create_task(table.get(key))
        await asyncio.wait_for(has_read.wait(), 20)
        await table.put(key, 1)
        second = asyncio.create_task(table.get(key))
        await table.get(key, r=2)  # meanwhile, the second begins to wait
        if is_cancelled:
            first.cancel()
        may_return.set()
        assert (await second).value == (await table.get(key)).value == 1


def test_a_miss_overlaps_a_recent_write_or_is_not_kept(
    cluster: ThreadedCluster, db: sync.Database, key: str
) -> None:
    db.create_table("fast", conflict_rule="lww", r=1, w=2)
    table = db.table("fast", cache=(cache := ReadCache("1h")), strict=True)
    cluster.stop("n3")
    try:
        table.put(key, 1)
        assert (table.get(key).value, table.get(key).value, cache.hits) == (1, 1, 1)
        table.put(key, 1, w=1)
        assert [table.get(key, timeout_ms=1000).value for _ in range(2)] == [1, 1]
        assert cache.hits == 1
    finally:
        cluster.start("n3")


def test_an_embedded_store(tmp_path: Path, db: sync.Database, key: str) -> None:
    cache = ReadCache("1h")
    with sync.connect(Embedded(tmp_path), timeout_ms=20_000) as embedded:
        for kind in "lww", "strong":
            embedded.create_table(kind, conflict_rule=kind)
            table, hits = open_table(embedded, kind, cache), cache.hits
            for value in 1, 2:
                table.put(key, value)
                assert table.get(key).value == table.get(key).value == value
            assert cache.hits == hits + 2
            assert key not in open_table(db, kind, cache)
            embedded.drop_table(kind)
            with pytest.raises(sync.UnknownTable):
                table.get(key)
        orders = embedded.transactions.table(embedded.transactions.create_table("orders"))
        orders.put(key, 0, sort_key="s")
        assert (key, "s") in orders
        assert key not in orders


def test_wrong_settings_are_refused(db: Any) -> None:
    for arguments in (5,), ("never",), ("0s",), (timedelta(-1),), ("5s", 0), ("5s", "1MB"):
        with pytest.raises(InvalidRequest, match="max_"):
            ReadCache(*arguments)
    with pytest.raises(InvalidRequest, match="ReadCache"):
        db.table("lww", cache=True)
    with pytest.raises(InvalidRequest, match="ReadCache"):
        db.transactions.table("orders", cache="5s")


async def test_callers_share_the_read_after_a_cancelled_one(
    cluster: ThreadedCluster, key: str
) -> None:
    async with connect(cluster.seeds, timeout_ms=20_000) as db:
        table = open_table(db, "lww", cache := ReadCache("1h"))
        load = table._load
        table._load = lambda *_: asyncio.Future()
        first = asyncio.create_task(table.get(key))
        await table.get(key, r=2)  # meanwhile, it begins to read
        table._load = load
        others = asyncio.gather(*(table.get(key) for _ in range(10)))
        await table.get(key, r=2)
        first.cancel()
        assert not any(await others)
        assert (cache.hits, cache.misses) == (9, 2)


@pytest.mark.parametrize("values", [[bytes(5000)], [1, 2]], ids=["too large", "siblings"])
async def test_callers_share_a_read_that_is_not_kept(
    cluster: ThreadedCluster, key: str, values: list[Any]
) -> None:
    async with connect(cluster.seeds, timeout_ms=20_000) as db:
        table = open_table(db, "siblings", cache := ReadCache("1h", max_bytes=2000))
        for value in values:
            await table.put(key, value)
        found = await asyncio.gather(*(table.get(key) for _ in range(10)))
        assert [sorted(each.values) for each in found] == [values] * 10
        assert (cache.hits, cache.misses, cache.size_bytes) == (9, 1, 0)


@each_kind
@patches_core
def test_a_late_write_is_seen_once_its_outcome_is_known(
    db: sync.Database, kind: str, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table, operations = open_table(db, kind, ReadCache("1h")), db._database._operations
    assert key not in table
    operation = operations.new_operation(0)
    with monkeypatch.context() as patch:
        patch.setattr(type(operations.router.clock), "operation", lambda *_: operation)
        patch.setattr("dynamo.strong.slots.Slots.take", lambda *_: operation)
        put_elsewhere(table, key, 1)  # as if it had timed out before the get
    place = operations.place(operations.router.view.by_name[kind].id, key, b"")
    error = write_error(Failure(Code.DEADLINE_EXCEEDED, "", unknown=True), place, operation)
    assert isinstance(error, OutcomeUnknown)
    assert db.outcome(error.operation_id) == "applied"
    assert key in table


@pytest.mark.parametrize("is_transactional", [False, True])
@patches_core
def test_a_drop_through_another_connection_is_seen(
    cluster: ThreadedCluster, db: sync.Database, is_transactional: bool
) -> None:
    with sync.connect(cluster.seeds, timeout_ms=20_000) as reader:
        tables = reader.transactions if is_transactional else reader
        tables.create_table("dropped")
        table = tables.table("dropped", cache=(cache := ReadCache("1h")))
        table.put("key", 1)
        assert "key" in table
        with pytest.MonkeyPatch.context() as patch:  # the reader has yet to hear of the drop
            patch.setattr(reader._database._router, "_install_view", lambda _: None)
            db.drop_table("dropped", timeout_ms=20_000)
            with suppress(sync.DynamoError):
                table.get("key", timeout_ms=100)
        assert cache.hits == 0
        reader.tables()
        tables.create_table("dropped")
        assert "key" not in tables.table("dropped", cache=cache)
        db.drop_table("dropped", timeout_ms=20_000)


@with_transactional
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_has_entries_of_its_own(db: sync.Database, kind: str, key: str) -> None:
    table = open_table(db, kind, cache := ReadCache("1h"))
    assert key not in table
    put_elsewhere(table, key, 1)
    if (child := os.fork()) == 0:
        status = 1
        try:
            status = int((key in table, key in table, cache.hits) != (True, True, 1))
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize("uses_nodes", [False, True])
def test_transactions_bypass_it_and_invalidate_at_their_commit(
    cluster: ThreadedCluster, db: sync.Database, key: str, uses_nodes: bool
) -> None:
    with sync.connect(cluster.seeds, timeout_ms=20_000) as reader:
        if uses_nodes:
            reader.transactions.use_nodes()
        table = open_table(reader, "transactional", ReadCache("1h"))
        writer, keys = open_table(db, "transactional"), [key, (key, "s")]
        assert table.batch_get(keys) == [None, None]
        put_elsewhere(writer, key, 1)
        assert reader.transactions.read([(table, key)]) == [1]

        def move(transaction: Any) -> None:
            transaction.put(table, key, transaction.get(table, key) + 1)
            transaction.put(table, key, 7, sort_key="s")
            assert table.batch_get(keys) == [None, None]

        reader.transact(move)
        assert table.batch_get(keys) == [2, 7]
        writer.batch_put([(key, 3), (key, 4, None, "s")])
        assert table.batch_get(keys) == [3, 4]
        put_elsewhere(writer, key, 5)
        assert table.update(key, lambda value: value + 1).new == table.get(key) == 6
        writer.delete(key)
        assert table.batch_get(keys) == [None, 4]


def test_a_transactional_hit_is_a_copy_and_expires(
    db: sync.Database, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = db.transactions.table("transactional", JSON, cache=ReadCache("1h"))
    key *= 60  # longer than the keys of other tables may be
    value = {
        "until": db._database.transactions._engines.renew_local().engine.store.wall_ms() // 1000
        + 600
    }
    table.put(key, value)
    table.get(key).clear()
    monkeypatch.delattr(LoopThread, "run")
    assert table.get(key) == value
    clock = SimpleNamespace(**vars(own_writes.time))
    clock.monotonic = partial(float, clock.monotonic() + 601)
    monkeypatch.setattr("dynamo_client.caching.reads.time", clock)
    assert table._items._cached.find(key, b"") is None
