"""`memoize` and its keys. `test_same_verbs.py` has it on each kind of table."""

import asyncio
import inspect
import pickle
import subprocess
import sys
from collections import OrderedDict, namedtuple
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from functools import lru_cache, wraps
from hashlib import sha256
from itertools import count
from pathlib import Path, PurePath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from django.utils.functional import SimpleLazyObject
from drivers.table_operations import enter, settle

from dynamo_client import JSON, Client, InvalidRequest, ReadCache, Unavailable, connect, sync, typed
from dynamo_client._requests.call_keys import CallKeys
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

Pair, Size = namedtuple("Pair", "a b"), IntEnum("Size", "SMALL")


@dataclass
class Point:
    a: Any
    b: Any


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        yield cluster


def search(*terms: Any, page: Any = 1, **filters: Any) -> None:
    """Only its signature matters."""


def test_arguments_that_differ_have_different_keys() -> None:
    noon = datetime(2030, 1, 1, 12)
    values = [
        *(None, "None", 0, 0.0, -0.0, False, 1, 1.0, True, "1", b"1", Size.SMALL, 10**5000),
        *(Decimal(1), Decimal("1.0"), "", (), [], {}, set(), frozenset(), "é", "\\xe9", "\ud800"),
        *((1, 2), [1, 2], Pair(1, 2), Point(1, 2), Point(2, 1), {1, 2}, {1: 2}, {"1": 2}, "1, 2"),
        *([[1], 2], [1, [2]], [(1, 2)], UUID(int=1), str(UUID(int=1)), PurePath("1")),
        *(noon, noon.replace(fold=1), noon.replace(tzinfo=UTC), date(2030, 1, 1), timedelta(1)),
        noon.replace(tzinfo=ZoneInfo("Europe/London")),
    ]
    calls = [((value,), {}) for value in values] + [((), {"a": value}) for value in values]
    calls += [((), {}), ((1, 2), {}), (("a", 1), {}), ((), {"page": True}), ((), {"b": 1})]
    keys = CallKeys(search, None)
    assert len({keys.build(*call).call for call in calls}) == len(calls)
    assert keys.build((), {"a": 1, "b": 2}) == keys.build((), {"b": 2, "page": 1, "a": 1})
    (loop := []).append(loop)
    for opaque in object(), [search], OrderedDict(), loop:
        with pytest.raises(InvalidRequest, match="`page`"):
            keys.build((), {"page": opaque})


SCRIPT = """
import functools, time
from dynamo_client._requests.call_keys import CallKeys, _warn_once

def retry(times, errors, sleep=time.sleep):
    def decorate(function):
        @functools.wraps(function)
        def call(*args):
            return times, errors, sleep, function(*args)
        return call
    return decorate

def print_key(function):
    print(CallKeys(function, None).build(({*"abcdef"},), {}).call)
    return function

@print_key
@retry(3, (OSError,))
@retry(2.0, KeyError)
def find(names, kind=int):
    return [name[1:, ...] for name in names if name in {"a", "b", "c"}]

for rate in 1, 160:
    @print_key
    def price(names):
        return rate
"""


def test_another_process_builds_the_same_key_for_the_same_function(tmp_path: Path) -> None:
    def run(script: str, seed: str) -> list[bytes]:
        (tmp_path / "app.py").write_text(script)
        command = [sys.executable, tmp_path / "app.py"]
        return subprocess.check_output(command, env={"PYTHONHASHSEED": seed}).split()

    first = run(SCRIPT, "1")
    assert len(set(first)) == 3
    assert run("# moved by a line" + SCRIPT, "2")[:2] == first[:2]
    assert run(SCRIPT.replace(" in {", " not in {"), "1")[0] != first[0]


def convert(rate: Any) -> Any:
    def decorate(function: Any) -> Any:
        @wraps(function)
        def call(*args: Any) -> Any:
            return function(*args), rate

        return call

    return decorate


class Converter:
    def __init__(self, function: Any, rate: Any) -> None:
        wraps(function)(self)
        self.rate = rate

    def __call__(self) -> Any:
        return self.rate


def bind_default(value: Any) -> Any:
    def find(value: Any = value) -> Any:
        return value

    return find


def bind_keyword(value: Any) -> Any:
    def find(*, value: Any = value) -> Any:
        return value

    return find


def bind_attribute(value: Any) -> Any:
    @wraps(search)
    def call() -> Any:
        return call.value

    call.value = value
    return call


def load_plugin(value: Any) -> Any:
    variables = {"__name__": "plugin", "value": value}
    exec("def find(): return value", variables)
    return variables["find"]


def test_functions_that_differ_in_any_layer_have_different_keys() -> None:
    values = [1, 1.0, 160, "1", (1,), {}, {}, object(), object(), Point(1, 2), min, max, [].pop]
    values += [[].pop, KeyError, OSError, search, convert, lambda: 1, lambda: 2, convert(1)]
    factories = [
        *(bind_default, bind_keyword, bind_attribute, load_plugin),
        lambda value: convert(value)(search),
        lambda value: convert(1)(convert(value)(search)),
        lambda value: convert(2)(bind_default(value)),
        lambda value: Converter(search, value),
        lambda value: lru_cache(bind_default(value)),
    ]
    functions = [search, *(build(value) for build in factories for value in values)]
    assert len({CallKeys(each, None).build((), {}) for each in functions}) == len(functions)


def test_a_function_that_cannot_be_shared_says_so_once(caplog: Any) -> None:
    def lonely(client: Any = object()) -> None:  # noqa: B008
        """Its default has no description."""

    assert len({CallKeys(lonely, "named").build((), {}) for _ in range(2)}) == 1
    assert not caplog.records
    assert len({CallKeys(lonely, None).build((), {}) for _ in range(2)}) == 2
    assert ["name=" in each for each in caplog.messages] == [True]


def test_decorating_does_not_evaluate_a_lazy_default() -> None:
    evaluations: list[str] = []
    lazy = SimpleLazyObject(lambda: evaluations.append("settings"))

    def configured(settings: Any = lazy) -> None:
        """Its module may be imported before the settings exist."""

    CallKeys(configured, None)
    assert not evaluations


def test_a_key_of_release_0_9_is_not_read() -> None:
    name = f"{__name__}:count_calls"
    released = "memoize:" + sha256(ascii((name, [])).encode()).hexdigest()
    keys = [CallKeys(count_calls, each).build((), {}) for each in (None, name)]
    assert released not in [each for key in keys for each in (key.group, key.locate_result(b""))]


def count_calls() -> None:
    """Only its name matters."""


def test_a_result_is_reused_until_it_expires(cluster: ThreadedCluster) -> None:
    with sync.Client(cluster.seeds) as db:
        cache, calls = db.mapping("results"), []

        @cache.memoize(ttl="1h")
        def find(name: str) -> None:
            calls.append(name)
            if name == "missing":
                raise LookupError

        assert (find("ann"), find(name="ann"), find.__name__) == (None, None, "find")
        for _ in range(2):
            with pytest.raises(LookupError):
                find("missing")
        cluster.advance_clock("2h")
        find("ann")
        assert calls == ["ann", "missing", "missing", "ann"]


def test_functions_share_entries_only_by_name(cluster: ThreadedCluster) -> None:
    with sync.connect(cluster.seeds) as db:
        cache = db.mapping("results")

        def build(factor: int, name: str | None) -> Any:
            @cache.memoize(60, name=name)
            def scale(number: int) -> int:
                return factor * number

            return scale

        assert [build(factor, name)(1) for name in (None, "") for factor in (2, 3)] == [2, 3] * 2
        assert [build(factor, "scale")(1) for factor in (2, 3)] == [2, 2]


async def test_an_async_function_and_misuse(cluster: ThreadedCluster) -> None:
    async with Client(cluster.seeds) as db:
        cache, numbers = db.mapping("results"), count()

        async def draw() -> int:
            return next(numbers)

        cached = cache.memoize(timedelta(minutes=1))(draw)
        assert [await cached(), await cached()] == [0, 0]
        with pytest.raises(InvalidRequest, match="an async function"):
            cache.memoize(60)(search)
        with pytest.raises(InvalidRequest, match="a plain function"):
            sync.Client(cluster.seeds).mapping("results").memoize(60)(draw)
        for ttl in draw, None, 0, "keep":
            with pytest.raises(InvalidRequest, match="ttl"):
                cache.memoize(ttl)


CLIENTS = [connect, Client, sync.connect, sync.Client]


class Quote(pydantic.BaseModel):
    cents: int


def memoize(db: Any, table: Any, function: Any, **options: Any) -> Any:
    async def call(product: str) -> Any:
        return function(product)

    return table.memoize("1h", **options)(call if hasattr(db, "__aenter__") else function)


each_table = pytest.mark.parametrize(
    ("opener", "name"),
    [("mapping", "results"), ("strong", "ledger"), ("table", "session"), ("table", "cart")],
)


@pytest.mark.parametrize("client", CLIENTS)
@each_table
async def test_one_result_is_invalidated(
    cluster: ThreadedCluster, client: Any, opener: str, name: str
) -> None:
    async with enter(client(cluster.seeds, timeout_ms=20_000)) as db:
        numbers = count()
        table = getattr(db, opener)(name, typed(Quote))
        quote = memoize(db, table, lambda product: Quote(cents=next(numbers)))
        await settle(quote.invalidate("a"))
        assert [(await settle(quote(each))).cents for each in "abab"] == [0, 1, 0, 1]
        await settle(quote.invalidate(product="a"))
        assert [(await settle(quote(each))).cents for each in "abab"] == [2, 1, 2, 1]


@pytest.mark.parametrize("ttl", ["1h", "never"])
@each_table
async def test_a_running_call_cannot_undo_an_invalidation(
    cluster: ThreadedCluster, opener: str, name: str, ttl: str
) -> None:
    async with Client(cluster.seeds, timeout_ms=20_000) as db:
        table = getattr(db, opener)(name)
        numbers = count()
        pauses: asyncio.Queue[asyncio.Event] = asyncio.Queue()

        @table.memoize(ttl)
        async def draw(user: str) -> int:
            number = next(numbers)
            if number < 2:
                pauses.put_nowait(may_return := asyncio.Event())
                await may_return.wait()
            return number

        calls = []
        for _ in range(2):  # the first call creates the generation, and the second finds it
            calls.append((asyncio.create_task(draw(ttl)), await pauses.get()))
        await draw.invalidate(ttl)
        for number, (task, may_return) in enumerate(calls):
            may_return.set()
            assert await task == number
            assert await draw(ttl) == 2


@each_table
def test_a_blocking_call_cannot_undo_an_invalidation(
    cluster: ThreadedCluster, opener: str, name: str
) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        roles = {"ann": "admin"}

        @getattr(db, opener)(name).memoize("1h")
        def find_role(user: str) -> str:
            role = roles[user]
            if role == "admin":
                roles[user] = "guest"
                find_role.invalidate(user)
            return role

        assert [find_role("ann"), find_role("ann")] == ["admin", "guest"]


APP = """
import dataclasses, sys
from dynamo_client.sync import Client

@dataclasses.dataclass
class User:
    name: str

@Client(sys.argv[1], timeout_ms=20_000).mapping("scripts").memoize("1h")
def draw(user):
    return next(numbers)

numbers = iter(range(9))

if __name__ == "__main__":
    import app
    assert [draw(User("ann")), draw(User("ann"))] == [0, 0]
    app.draw.invalidate(app.User("ann"))
    assert draw(User("ann")) == 1
"""


def test_an_import_invalidates_the_results_of_a_script(
    cluster: ThreadedCluster, tmp_path: Path
) -> None:
    (tmp_path / "app.py").write_text(APP)
    subprocess.run([sys.executable, tmp_path / "app.py", cluster.seeds], check=True, timeout=60)


class Prices:
    def __init__(self) -> None:
        self.numbers = count()

    def draw(self, product: str) -> int:
        return next(self.numbers)


def forward(function: Any) -> Any:
    return wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


@pytest.mark.parametrize(
    "build",
    [
        lambda prices: prices.draw,
        lambda prices: lambda product: prices.draw(product),
        lambda prices: forward(prices.draw),
    ],
    ids=["bound method", "closure", "decorated"],
)
def test_a_function_without_an_identity_is_invalidated_everywhere(
    cluster: ThreadedCluster, build: Any, caplog: Any
) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        here, there = (db.mapping("results").memoize("1h")(build(Prices())) for _ in range(2))
        assert [here({"a": 1, "b": 2}), here({"a": 1, "b": 2}), here("other")] == [0, 0, 1]
        there.invalidate(product={"b": 2, "a": 1})
        assert [here({"a": 1, "b": 2}), here("other")] == [2, 1]
        assert not caplog.records


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_method_is_invalidated_for_its_instance(
    cluster: ThreadedCluster, client: Any
) -> None:
    async with enter(client(cluster.seeds, timeout_ms=20_000)) as db:
        decorate = db.mapping("results").memoize("1h")
        is_async = hasattr(db, "__aenter__")
        numbers = count()

        @dataclass
        class Shop:
            name: str

            def price(self, product: object = "tea") -> int:
                return next(numbers)

            async def price_later(self, product: object = "tea") -> int:
                return next(numbers)

            find = decorate(price_later if is_async else price)
            wrapped = forward(find)

        shop = Shop("north")
        other = Shop("south")
        assert inspect.iscoroutinefunction(shop.find) == is_async
        assert [*inspect.signature(shop.find).parameters] == ["product"]
        kept = await settle(other.find())
        for product, invalidate in [
            ("tea", lambda: shop.find.invalidate()),
            ("tea", lambda: shop.find.invalidate("tea")),
            ("tea", lambda: shop.find.invalidate(shop)),
            ("tea", lambda: shop.find.invalidate(shop, "tea")),
            ("tea", lambda: Shop.find.invalidate(shop, product="tea")),
            (shop, lambda: shop.find.invalidate(shop)),
        ]:
            old = await settle(shop.find(product))
            assert await settle(shop.find(product)) == old
            await settle(invalidate())
            assert await settle(shop.find(product)) != old
        assert await settle(other.find()) == kept
        with pytest.raises(InvalidRequest, match="instance"):
            await settle(shop.wrapped.invalidate("tea"))


def test_memoized_methods_compare_like_other_methods() -> None:
    decorate = sync.Client("127.0.0.1:1").mapping("results").memoize("1h")

    @dataclass
    class Shop:
        @decorate
        def price(self) -> int:
            return 1

        @decorate
        def stock(self) -> int:
            return 2

    shop = Shop()
    other = Shop()
    assert shop.price == shop.price
    assert len({shop.price, shop.price, shop.stock, other.price}) == 3


def test_a_memoized_function_is_pickled_by_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    memoized = sync.Client("127.0.0.1:1").mapping("results").memoize("1h")(count_calls)
    monkeypatch.setitem(globals(), "count_calls", memoized)
    assert pickle.loads(pickle.dumps(memoized)) is memoized


def test_generations_stay_out_of_the_way(cluster: ThreadedCluster) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        mapping = db.mapping("tidy", JSON)
        find = mapping.memoize("never")(Prices().draw)
        for number in range(3):
            find.invalidate("tea")
            assert find("tea") == number
        assert [*mapping.values()] == [2]
        assert len([entry.value for entry in db.strong("tidy", JSON).scan()]) == 2
        mapping.clear()
        assert find("tea") == 3


@pytest.mark.parametrize(("opener", "name"), [("strong", "ledger"), ("table", "session")])
def test_a_read_cache_serves_hits(cluster: ThreadedCluster, opener: str, name: str) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        cache = ReadCache("1h")
        find = getattr(db, opener)(name, cache=cache).memoize("1h")(Prices().draw)
        assert [find("cached"), find("cached")] == [0, 0]
        misses = cache.misses
        assert (find("cached"), cache.misses) == (0, misses)
        find.invalidate("cached")
        assert find("cached") == 1


def test_a_result_that_is_computed_again_has_its_whole_ttl(cluster: ThreadedCluster) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        find = db.mapping("results").memoize("10h")(Prices().draw)
        assert find("renewed") == 0
        cluster.advance_clock("630m")
        assert find("renewed") == 1
        cluster.advance_clock("9h")
        assert find("renewed") == 1


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_result_that_cannot_be_stored_or_decoded_fails_no_call(
    cluster: ThreadedCluster, client: Any, caplog: Any
) -> None:
    async with enter(client(cluster.seeds, timeout_ms=20_000)) as db:
        cache = db.mapping("results")
        results = {"model": Quote(cents=1), "huge": bytes(2 << 20), "old": "a shape of old"}
        find = memoize(db, cache, lambda product: results[product], name=str(client))
        assert [await settle(find(each)) for each in results] == [*results.values()]
        assert caplog.text.count("Cannot store") == 2
        cache = db.mapping("results", typed(Quote))
        find = memoize(db, cache, lambda product: Quote(cents=2), name=str(client))
        assert [await settle(find("old")) for _ in range(2)] == [Quote(cents=2)] * 2
        assert caplog.text.count("Cannot read") == 1


@pytest.mark.parametrize("client", CLIENTS)
async def test_an_outage(client: Any) -> None:
    def stop(product: str) -> str:
        cluster.stop("n1")
        return product

    with ThreadedCluster(1) as cluster:
        async with enter(client(cluster.seeds, timeout_ms=1000)) as db:
            cache = db.strong("ledger")
            strict = memoize(db, cache, stop)
            assert await settle(strict("computed")) == "computed"
            with pytest.raises(Unavailable):
                await settle(strict("computed"))
            lenient = memoize(db, cache, lambda product: product, ignore_outages=True)
            assert await settle(lenient("direct")) == "direct"
            with pytest.raises(Unavailable):
                await settle(lenient.invalidate("direct"))


def test_annotations_may_name_types_that_are_not_imported() -> None:
    def price(sku: Sku) -> Money | int:  # noqa: F821
        """Only its signature matters."""

    keys = CallKeys(price, None)
    assert keys.build(("a",), {}) == keys.build((), {"sku": "a"})
