"""Carts, logins and catalogs through their public calls. The simulator has their faults."""

import asyncio
import pickle
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from decimal import Decimal
from enum import Enum

import msgspec
import pytest

import dynamo_client
from dynamo.coordination.writes.building import limits
from dynamo_client import sync, sync_backups
from dynamo_client.commerce import cart_state
from dynamo_client.commerce import catalog as catalog_module
from dynamo_client.sync import RAW, CartFull, InvalidRequest, typed
from dynamo_node import Embedded, ThreadedCluster

pytestmark = pytest.mark.slow


class Size(Enum):
    SMALL = "s"
    LARGE = "l"


@dataclass
class Product:
    category: list[str]
    size: Size
    price: Decimal


TEA = Product(["tea", "gifts"], Size.SMALL, Decimal("4.50"))


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster: ThreadedCluster) -> Iterator[sync.Database]:
    with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        yield db


@pytest.fixture
def id(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)


@pytest.mark.parametrize(
    ("quantities", "left"),
    [
        ([5], 9),
        ([2], 6),
        ([0], 4),
        ([7], 11),
        ([7, 7], 11),
        ([2, 2], 6),
        ([8, 6], 10),
        ([6, 8], 12),
        ([7, 5, 7], 11),
        ([8, 6, 8], 12),
        ([2, 5], 9),
        ([0, 3, 3], 7),
    ],
)
def test_a_quantity_changes_only_the_units_of_its_view(db, id, quantities, left) -> None:
    carts = db.carts()
    carts.add(id, "mug", 3)
    carts.add(id, "mug", 2)
    view = carts.get(id).view
    carts.add(id, "mug", 4)
    for quantity in quantities:
        returned = carts.set_quantity(id, "mug", quantity, seen=view)
    assert returned.lines == carts.get(id).lines == {"mug": left}


@pytest.mark.parametrize("quantity", [2, 5])
def test_an_old_view_does_not_bring_a_removed_line_back(db, id, quantity) -> None:
    carts = db.carts()
    carts.add(id, "mug", 5, request_id="form")
    old = carts.get(id)
    carts.set_quantity(id, "mug", 0, seen=carts.get(id))
    carts.set_quantity(id, "mug", quantity, seen=old)
    carts.add(id, "mug", 5, request_id="form")
    assert carts.get(id).lines == {}


@pytest.mark.parametrize("removal", ["clear", "merge", "reduce"])
def test_a_repeated_increase_does_not_bring_removed_units_back(db, id, removal) -> None:
    carts = db.carts()
    carts.add(id, "mug", 5)
    old = carts.get(id)
    new = carts.set_quantity(id, "mug", 7, seen=old)
    left = 0
    if removal == "clear":
        carts.clear(id, seen=new)
    elif removal == "merge":
        carts.merge(id, into=f"user {id}")
    else:
        left = carts.set_quantity(id, "mug", 6, seen=new).lines["mug"]
    assert carts.set_quantity(id, "mug", 7, seen=old).lines.get("mug", 0) == left
    carts.set_quantity(id, "mug", 8, seen=old)
    assert carts.get(id).lines == {"mug": left + 1}


def test_a_merge_moves_lines_once_and_a_clear_keeps_later_ones(db, id) -> None:
    carts = db.carts()
    carts.add(id, "mug")
    carts.add(f"guest {id}", "mug", 2)
    for _ in range(2):
        both = carts.merge(f"guest {id}", into=id)
    assert (both.lines, carts.get(f"guest {id}").lines) == ({"mug": 3}, {})
    carts.add(id, "tea")
    assert carts.clear(id, seen=both).lines == carts.get(id).lines == {"tea": 1}


async def test_a_cart_that_only_grows_is_refused_and_can_be_cleared(
    cluster, id, monkeypatch
) -> None:
    monkeypatch.setattr(limits, "ENTRIES_MAX", 20)
    monkeypatch.setattr(cart_state, "EDITS_MAX", 39)
    async with dynamo_client.connect(cluster.seeds, timeout_ms=20_000) as db:
        carts = db.carts()
        for _ in range(39):
            await carts.add(id, "mug")
        with pytest.raises(CartFull):
            await carts.add(id, "mug")
        full = await carts.get(id)
        assert full.lines == {"mug": 39}
        await carts.clear(id, seen=full.view)
        await carts.add(id, "tea")
        assert (await carts.get(id)).lines == {"tea": 1}


def test_a_cart_as_json_has_its_view_and_nothing_internal(db, id) -> None:
    carts = db.carts()
    carts.add(id, "mug")
    fields = asdict(carts.get(id))
    assert [*fields] == ["id", "lines", "partial", "view"]
    assert carts.clear(id, seen=fields["view"]).lines == {}


def test_bad_arguments_change_no_cart(db, id) -> None:
    carts = db.carts()
    carts.add(id, "mug")
    other = carts.get("another cart")
    calls = [
        *(lambda each=each: carts.add(id, "mug", each) for each in (0, -1, 10_001, 1.5, "2", True)),
        *(lambda each=each: carts.add(id, each) for each in ("", "x" * 129, 7, "\ud800")),
        *(lambda each=each: carts.clear(id, seen=each) for each in ("", "é", "AAAA", None, other)),
        *(lambda each=each: carts.add(id, "mug", request_id=each) for each in ("", 0, "\ud800")),
        lambda: carts.add(id.encode(), "mug"),
        lambda: carts.merge(id, into=id.encode()),
        lambda: carts.merge(id, into=id),
        lambda: db.carts("ledger").get(id),
    ]
    for call in calls:
        with pytest.raises(InvalidRequest):
            call()
    assert carts.get(id).lines == {"mug": 1}


def test_a_login_keeps_its_fields_until_it_ends(db, id) -> None:
    logins = db.logins()
    token, other = logins.start(id, {"theme": "dark", "step": 1}), logins.start(id)
    assert logins.update(token, step=2).data == {"theme": "dark", "step": 2}
    login = logins.find(token)
    assert (login.user, login.data["step"], login.verified) == (id, 2, True)
    logins.end(token)
    assert (logins.update(token, step=3), logins.find(token)) == (None, None)
    assert logins.find(other)
    logins.end_all(id)
    assert (logins.update(other, step=3), logins.find(other)) == (None, None)
    assert logins.find(logins.start(id))


@pytest.mark.parametrize("cookie", [None, "", "x" * 43, "x" * 5000, "é" * 43, "\ud800", "a\n"])
def test_any_cookie_is_safe(db, cookie) -> None:
    logins = db.logins()
    assert (logins.find(cookie), logins.update(cookie, step=1)) == (None, None)
    logins.end(cookie)


def test_a_misspelt_setting_is_refused_although_the_table_exists(db, id) -> None:
    db.logins().start(id)
    with pytest.raises(InvalidRequest, match="life_time"):
        db.logins(life_time="1h").start(id)


def test_an_update_does_not_shorten_the_idle_time() -> None:
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        token = db.logins(idle="20d").start("ann")
        db.logins().update(token, step=1)
        cluster.advance_clock("1d")
        assert db.logins().find(token)


def test_a_login_ends_when_idle_or_old() -> None:
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        logins = db.logins(idle="2h", lifetime="5h")
        idle, busy = logins.start("ann"), logins.start("ann")
        for _ in range(3):
            cluster.advance_clock("90m")
            assert logins.find(busy)
        assert logins.find(idle) is None
        cluster.advance_clock("90m")
        assert logins.find(busy) is None


def test_an_unverified_login_needs_the_option() -> None:
    with ThreadedCluster() as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        db.create_table("logins", n=3, r=1, w=3)
        token = db.logins().start("ann")
        cluster.stop("n3")
        with sync.connect(cluster.seeds, timeout_ms=2000, connect_timeout_ms=20_000) as brief:
            with pytest.raises(sync.Unavailable):
                brief.logins().find(token)
            assert not brief.logins().find(token, allow_unverified=True).verified


def test_logins_refuse_quorums_that_could_miss_a_sign_out() -> None:
    with ThreadedCluster() as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        logins = db.logins(r=1)
        with pytest.raises(InvalidRequest, match="r=2"):
            logins.start("ann")


def test_listings_follow_their_products(db) -> None:
    products = db.catalog("typed", typed(Product), list_by=["category", "size"])
    products.put("sencha", TEA)
    assert products.list(category="gifts").products == {"sencha": TEA}
    assert products.list(size=Size.SMALL).products == {"sencha": TEA}
    products.put("sencha", Product(["tea"], Size.SMALL, Decimal(5)))
    assert products.list(category="gifts").products == {}
    assert products.get("sencha").value.price == 5
    products.delete("sencha")
    assert not products.get("sencha")
    assert products.list(category="tea").products == products.scan().products == {}
    assert [entry.key for entry in db.table("typed-listings").scan()] == [b"="]


def test_pages_cover_a_listing_once(db) -> None:
    products = db.catalog("paged", list_by=["year"])
    ids = [f"{number:03}é" for number in range(250)]
    products.put_all({id: {"year": 2030} for id in ids} | {"undated": {}})
    for read, expected in (
        (lambda **at: products.list(year="2030", **at), ids),
        (
            products.scan,
            [*ids, "undated"],
        ),
    ):
        pages = [read(limit=125)]
        while pages[-1].cursor:
            pages.append(read(limit=125, after=pages[-1].cursor))
        assert sorted(id for page in pages for id in page.products) == expected


def test_large_products_exceed_no_batch(db) -> None:
    products = db.catalog("large", list_by=["category"])
    for picture in bytes(900_000), b"":
        wanted = {f"{number:02}": {"category": "tea", "picture": picture} for number in range(20)}
        products.put_all(wanted)
        assert [*products.list(category="tea").products.items()] == [*wanted.items()]


def test_a_listing_removes_only_the_rows_that_cannot_match_again(db, monkeypatch) -> None:
    async def skip(*_: object) -> None:
        pass

    products = db.catalog("stale", list_by=["category"])
    products.put("moved", {"category": "tea"})
    with monkeypatch.context() as patch:
        patch.setattr(catalog_module, "_delete_rows", skip)
        products.put("moved", {"category": "pots"})
    rows = db.table("stale-listings")
    rows.put("category=tea", [db.time_ms(), 0], sort_key="in flight")
    assert products.list(category="tea").products == {}
    assert [row.sort_key for row in rows.query("category=tea")] == [b"in flight"]


class Terse(msgspec.Struct, omit_defaults=True, rename="camel"):
    main_category: str
    brand: str = "own"
    colour: str | None = None


@pytest.mark.parametrize("field", ["misspelt", "main_category", "brand"])
def test_a_listed_field_that_is_not_stored_is_refused(db, field) -> None:
    with pytest.raises(InvalidRequest, match=field):
        db.catalog("terse", typed(Terse), list_by=[field]).put("sencha", Terse("tea"))
    products = db.catalog("terse", typed(Terse), list_by=["mainCategory", "colour"])
    products.put("sencha", Terse("tea"))
    assert [*products.list(mainCategory="tea").products] == ["sencha"]


def test_a_listing_of_an_empty_catalog_writes_nothing(db) -> None:
    assert db.catalog("empty", list_by=["colour"]).list(colour="green").products == {}
    assert [*db.table("empty-listings").scan()] == []
    db.catalog("empty", list_by=["category"]).put("sencha", {"category": "tea"})


def test_a_catalog_refuses_what_it_could_not_list(db) -> None:
    products = db.catalog("strict", list_by=["category"])
    products.put("sencha", {"category": "tea"})
    many = {str(number): {"category": "tea"} for number in range(catalog_module.PRODUCTS_PER_WRITE)}
    calls = [
        lambda: products.put_all({"first": {"category": "tea"}, "bad": {"category": 1.5}}),
        lambda: products.put_all(many | {"bad": {"category": "x" * 1024}}),
        lambda: products.put_all(many | {"bad": {"picture": object()}}),
        lambda: products.scan(after=7),
        lambda: products.put("bad", "text"),
        lambda: products.put("bad", None),
        lambda: products.list(),
        lambda: products.list(colour="green"),
        lambda: products.list(category="tea", limit=501),
        lambda: products.scan(after="not a cursor"),
        lambda: db.catalog("strict", list_by=["category", "colour"]).list(colour="green"),
        lambda: db.catalog("strict").put("bad", {"category": "tea"}),
        lambda: db.catalog("strict", RAW, list_by=["category"]),
        lambda: db.catalog("strict", list_by="category"),
    ]
    for call in calls:
        with pytest.raises(InvalidRequest):
            call()
    assert [*products.scan().products] == ["sencha"]


def open_all(db):
    return db.carts(), db.logins(), db.catalog("shop", typed(Product), list_by=["category"])


def test_all_three_survive_a_backup_of_an_embedded_store(tmp_path) -> None:
    with sync.connect(Embedded(tmp_path / "old"), timeout_ms=20_000) as db:
        carts, logins, products = open_all(db)
        carts.add("ann", "sencha", 2)
        token, ended = logins.start("ann"), logins.start("ann")
        logins.end(ended)
        products.put("sencha", TEA)
        sync_backups.create_backup(db, tmp_path / "backups")
    with sync.connect(Embedded(tmp_path / "new"), timeout_ms=20_000) as db:
        sync_backups.restore(db, tmp_path / "backups")
        carts, logins, products = open_all(db)
        assert carts.get("ann").lines == {"sencha": 2}
        assert (logins.find(token).user, logins.find(ended)) == ("ann", None)
        assert products.list(category="tea").products == {"sencha": TEA}


def test_those_of_a_client_can_be_pickled(cluster, id) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        carts, logins, products = pickle.loads(pickle.dumps(open_all(db)))
        carts.add(id, "mug")
        assert logins.find(logins.start(id))
        assert not products.get(id)

    async def read() -> dict[str, int]:
        opened = open_all(dynamo_client.Client(cluster.seeds, timeout_ms=20_000))
        carts, _, _ = pickle.loads(pickle.dumps(opened))
        return (await carts.get(id)).lines

    assert asyncio.run(read()) == {"mug": 1}
