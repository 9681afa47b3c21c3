"""`db.mapping`, in the blocking, asyncio and lazy clients, on a cluster and an embedded store."""

import asyncio
import itertools
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import dynamo_client
from dynamo_client import sync
from dynamo_node import Embedded, LocalCluster, ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]
NAMES = (f"view{number}" for number in itertools.count())
TIMEOUTS = {"timeout_ms": 60_000, "connect_timeout_ms": 60_000}


@pytest.fixture(scope="module")
def cluster():
    with ThreadedCluster(nodes=5) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=["cluster", "lazy and embedded"])
def db(request, cluster, tmp_path_factory):
    if request.param == "cluster":
        database = sync.connect(cluster.seeds, **TIMEOUTS)
    else:
        database = sync.Client(Embedded(tmp_path_factory.mktemp("store")), **TIMEOUTS)
    with database:
        yield database


@pytest.fixture
def view(db):
    return db.mapping(next(NAMES))


KEYS, VALUES = st.sampled_from("abé"), st.sampled_from([None, 0, "", b"x", [1]])
STEPS = st.one_of(
    st.tuples(st.sampled_from(["__setitem__", "setdefault", "get", "pop"]), KEYS, VALUES),
    st.tuples(st.sampled_from(["__getitem__", "__delitem__", "__contains__", "pop"]), KEYS),
    st.tuples(st.just("update"), st.dictionaries(KEYS, VALUES)),
)


def apply(mapping, name, *arguments):
    try:
        return getattr(mapping, name)(*arguments)
    except KeyError as error:
        return KeyError, error.args


@settings(max_examples=8, deadline=None)
@given(steps=st.lists(STEPS, min_size=15, max_size=30))
def test_it_behaves_like_a_dict(db, steps):
    view, model = db.mapping("model"), {}
    view.delete_many(list("abé"))
    for step in steps:
        assert apply(view, *step) == apply(model, *step)
    assert view.get_many(list("abé")) == model


@pytest.mark.rotating
def test_scans_cover_only_the_items_that_have_a_str_key(db, view):
    assert isinstance(view, MutableMapping)
    view.update(a=1, b=2)
    table = db.strong(view.name)
    table.put("a", 3, sort_key="sorted")
    table.put(b"\xff", 4)
    assert (len(view), set(view), set(view.values())) == (2, {"a", "b"}, {1, 2})
    assert view == {"a": 1, "b": 2}
    assert 2 in view.values()
    assert view.popitem() in {("a", 1), ("b", 2)}
    assert view
    view.clear()
    assert not view
    with pytest.raises(KeyError):
        view.popitem()
    assert {entry.value for entry in table.scan()} == {3, 4}


def test_a_missing_key_leaves_the_links_open(view):
    view["present"] = 1
    peers = view._binding.resolve()[0].database._router.links.peers.values()
    links = {peer: peer.link for peer in peers if peer.link is not None}
    for call in 20 * [view.pop, view.expires_at, view.__getitem__, view.__delitem__]:
        with pytest.raises(KeyError, match="missing"):
            call("missing")
        assert view["present"] == 1
    assert links == {peer: peer.link for peer in links}


def test_expiries(db, view):
    def hours_left(key):
        now = datetime.fromtimestamp(db.time_ms() / 1000, UTC)
        return (expiry := view.expires_at(key)) and round((expiry - now) / timedelta(hours=1))

    view.set("set", None, 3600)
    view.set_many({"many": 1}, ttl=7200.5)
    assert [view.add("added", 1, ttl) for ttl in ("3h", "9h")] == [True, False]
    assert [view.increment("counted", ttl=ttl) for ttl in ("4h", "9h")] == [1, 2]
    assert list(map(hours_left, ["set", "many", "added", "counted"])) == [1, 2, 3, 4]
    for ttl, hours in ("5h", 5), (7200, 2), ("never", None), (timedelta(hours=1), 1):
        assert view.expire("set", ttl)
        assert (view["set"], hours_left("set")) == (None, hours)
    assert not view.expire("missing", 60)
    with pytest.raises(KeyError):
        view.expires_at("missing")


def test_concurrent_calls_are_atomic(view):
    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(lambda _: view.add("token", 1), range(6))) == 1
        assert sum(pool.map(lambda _: view.pop("token", 0), range(6))) == 1
        assert len(set(pool.map(lambda n: view.setdefault("first", n), range(6)))) == 1
        assert set(pool.map(lambda _: view.increment("hits"), range(6))) == {1, 2, 3, 4, 5, 6}
    for bound in {"amount": -7, "minimum": 0}, {"maximum": 6}:
        with pytest.raises(sync.OutOfBounds):
            view.increment("hits", **bound)


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("count", "size"), [(1100, 1), pytest.param(18, 1_000_000, marks=pytest.mark.long)]
)
def test_bulk_calls_exceed_the_limits_of_a_batch(view, count, size):
    values = {f"key{number}": bytes(size) for number in range(count)}
    view.set_many(values)
    assert view.get_many(iter(["missing", "key0", *values])) == values
    view.delete_many(["key0", "key0", "missing"])
    assert len(view) == count - 1
    view.clear()
    assert not view


def test_mistakes_are_refused(db, view):
    for call, *arguments in [
        (view.get, b"key"),
        (view.set, 1, 1),
        (view.set, "key", 1, 0),
        (view.expire, "key", None),
        (view.expire, "key", -1),
        (view.get_many, "key"),
        (view.delete_many, [("key", "sort key")]),
        (view.set_many, [("key", 1)]),
        (view.set_many, {"key": 1, "other": object()}),
    ]:
        with pytest.raises(sync.InvalidRequest):
            call(*arguments)
    assert not view


def test_only_an_embedded_stores_example_tables_share_their_names(cluster, tmp_path):
    with sync.connect(Embedded(tmp_path, initial_partitions=4), **TIMEOUTS) as db:
        examples = db.tables()
        assert not any(db.mapping(name).get("key") for name in examples)
        assert db.tables() == examples
        db.table("session").put("key", "example")
        db.mapping("session")["key"] = "mapped"
        assert db.table("session").get("key").value == "example"
        db.strong("cart").put("key", 1)
        assert db.mapping("cart")["key"] == db.strong("mapping.cart").get("key").value == 1
        for call in db.alter_table, db.drop_table:
            with pytest.raises(sync.InvalidRequest, match=r"mapping\.session"):
                call("session")
        db.drop_table("table.session")
        assert "session" not in db.tables()
        assert db.mapping("session")["key"] == db.strong("session").get("key").value == "mapped"
        db.drop_table("catalog")
        db.create_table("catalog")
        with pytest.raises(sync.InvalidRequest, match="not a strong table"):
            db.mapping("catalog")
    with sync.connect(cluster.seeds, **TIMEOUTS) as db, pytest.raises(sync.InvalidRequest):
        db.mapping("cart")


def test_a_new_mapping_named_like_an_example_is_altered_by_its_full_name(tmp_path):
    with sync.connect(Embedded(tmp_path, initial_partitions=4), **TIMEOUTS) as db:
        examples, view = db.tables(), db.mapping("session")
        with pytest.raises(sync.InvalidRequest, match=r"mapping\.session"):
            db.alter_table("session", ttl="2h")
        db.mapping("cart")
        db.drop_table("mapping.cart")
        assert db.tables() == examples
        db.alter_table("mapping.session", ttl="2h")
        view["key"] = 1
        assert view.expires_at("key")


def test_writes_invalidate_the_cache_of_a_mapping_named_like_an_example(tmp_path):
    with sync.connect(Embedded(tmp_path, initial_partitions=4), **TIMEOUTS) as db:
        view = db.mapping("session")
        view["key"] = 1
        table = db.strong("session", cache=sync.ReadCache("1h"))
        assert table.get("key").value == 1
        view["key"] = 2
        assert table.get("key").value == 2
        table.delete("key")
        assert not table.get("key")


def test_a_dropped_table_is_empty_until_a_write_creates_it_again(db, view):
    for read in lambda: view.get("key"), lambda: view.get_many(["key"]), lambda: len(view):
        view["key"] = 1
        db.drop_table(view.name)
        assert not read()
        assert view.name not in db.tables()


def test_reads_do_not_undo_an_operators_drop(cluster):
    name, lazy = next(NAMES), dynamo_client.Client(cluster.seeds, **TIMEOUTS)
    with sync.Client(cluster.seeds, **TIMEOUTS) as db, sync.connect(cluster.seeds) as operator:
        view, lazy_view = db.mapping(name), lazy.mapping(name)
        view["key"] = 1
        assert asyncio.run(lazy_view.get("key")) == 1
        operator.drop_table(name)
        assert view.get("key") is asyncio.run(lazy_view.get("key")) is None
        with pytest.raises(sync.UnknownTable):
            db.strong(name).get("key")
        with pytest.raises(sync.UnknownTable):
            asyncio.run(lazy.strong(name).get("key"))
        assert name not in operator.tables()


def assert_missing(view, key):
    assert key not in view
    assert view.get(key, 7) == view.pop(key, 7) == 7
    assert view.expire(key, 60) is False
    assert view.get_many([key]) == {}
    view.delete(key)
    view.delete_many([key])
    for call in view.__getitem__, view.__delitem__, view.pop, view.expires_at:
        with pytest.raises(KeyError):
            call(key)


def test_only_a_write_creates_the_table(db, view):
    assert_missing(view, "key")
    view.clear()
    assert view == {}
    assert view.name not in db.tables()
    db.mapping(view.name)["key"] = 1
    assert view["key"] == 1


def test_a_new_mapping_can_be_opened_as_a_strong_table(db, view):
    with db.strong(view.name).lock("job", holder="ann"):
        assert view["job"] == "ann"


def test_a_new_mapping_can_be_altered_or_dropped(db, view):
    with pytest.raises(sync.UnknownTable):
        db.table(view.name).get("key")
    db.drop_table(view.name)
    for call in db.drop_table, lambda name: db.strong(name).get("key"):
        with pytest.raises(sync.UnknownTable):
            call(view.name)
    assert "key" not in db.mapping(view.name)
    db.alter_table(view.name, ttl="1h")
    view["key"] = 1
    assert view.expires_at("key")


@pytest.mark.parametrize("open_client", [dynamo_client.connect, dynamo_client.Client])
def test_asyncio_opens_a_new_mapping_as_a_strong_table(cluster, open_client):
    async def lock(name):
        async with open_client(cluster.seeds, **TIMEOUTS) as db:
            view = db.mapping(name)
            assert await view.get("job") is None
            assert name not in await db.tables()
            async with db.strong(name).lock("job", holder="ann"):
                assert await view.get("job") == "ann"

    asyncio.run(lock(next(NAMES)))


async def test_a_new_mapping_is_opened_as_a_strong_table_on_the_nodes_own_loop():
    async with LocalCluster(1) as cluster, dynamo_client.connect(cluster.seeds) as db:
        view = db.mapping("jobs")
        assert await view.get("job") is None
        table = db.strong("jobs")
        lock = table.lock("job", holder="ann")
        async with lock:
            assert lock.token == (await table.get("job")).version
            assert await view.get("job") == "ann"
        await table.put("key", 1)
        assert [entry.value async for entry in table.query("key")] == [1]


async def test_pop_does_not_lose_a_value_that_it_cannot_decode(monkeypatch):
    async with LocalCluster(1) as cluster, dynamo_client.connect(cluster.seeds) as db:
        view, pop = db.mapping("ledger", sync.JSON), dynamo_client.StrongTable._pop

        async def replace_and_pop(table, *arguments):
            await table.with_codec(sync.RAW).put("key", b"\xff")
            return await pop(table, *arguments)

        await view.set("key", 1)
        monkeypatch.setattr(dynamo_client.StrongTable, "_pop", replace_and_pop)
        with pytest.raises(sync.CannotDecode) as raised:
            await view.pop("key")
        assert raised.value.payload == b"\xff"
        assert not await view.contains("key")


def test_a_key_that_cannot_be_stored_is_missing(view):
    longest = "é" * 512
    view[longest] = 1
    for key in "", longest + "x", "\ud800":
        assert_missing(view, key)
        assert view.get_many([key, longest]) == {longest: 1}
        with pytest.raises(sync.InvalidRequest):
            view[key] = 1


def test_the_name_of_a_transactional_table_is_refused(tmp_path):
    with sync.Client(Embedded(tmp_path, initial_partitions=4), **TIMEOUTS) as db:
        view = db.mapping("accounts")
        assert "alice" not in view
        db.transactions.create_table("accounts")
        for call in view.get, view.increment:
            with pytest.raises(sync.InvalidRequest, match="transactional"):
                call("alice")
        with pytest.raises(sync.UnknownTable):
            db.strong("accounts").get("alice")
        assert "accounts" not in db.tables()


def test_an_outage_does_not_look_like_a_missing_table():
    with (
        ThreadedCluster(nodes=2) as cluster,
        sync.connect(cluster.seeds, timeout_ms=200, connect_timeout_ms=60_000) as db,
    ):
        cluster.stop("n2")
        with pytest.raises(sync.Unavailable):
            db.mapping("unknown").get("key")


def test_a_lock_can_be_the_first_call(view):
    with view.lock("job", holder="ann"):
        assert view["job"] == "ann"
        with pytest.raises(sync.LockHeld), view.lock("job", wait_ms=0):
            pass
    assert "job" not in view


async def use(view):
    async with view.lock("job", holder="ann"):
        assert await view.get("job") == "ann"
    await asyncio.gather(*(view.increment("hits") for _ in range(5)))
    await view.set_many({"a": 1, "b": 2})
    await view.delete("b")
    assert {key async for key in view.keys()} == {"a", "hits"}  # noqa: SIM118
    assert await view.pop("hits") == 5
    assert [item async for item in view.items()] == [("a", 1)]


def test_asyncio_clients_create_the_table_at_the_same_time(cluster):
    async def add(name):
        async with dynamo_client.connect(cluster.seeds, **TIMEOUTS) as db:
            if await db.mapping(name).add("a", 0):
                await use(db.mapping(name))
                return True
            return False

    async def race(name):
        return await asyncio.gather(add(name), add(name), add(name))

    assert sum(asyncio.run(race(next(NAMES)))) == 1


def test_a_lazy_mapping_serves_several_event_loops(cluster):
    view = dynamo_client.Client(cluster.seeds, **TIMEOUTS).mapping(next(NAMES), sync.JSON)
    asyncio.run(use(view))
    asyncio.run(use(view))
