"""Every list of products, and its count, agrees with a plain reading of the catalog."""

import re
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest
from shop.catalog import background_work, confirm_order, product
from shop.gateway import Client, Web, running_gateway
from shop.pages import PATIENT, Shopper
from timing.polling import eventually

from dynamo_protos.shop.search_pb2 import SEARCH_SORT_UNSPECIFIED
from dynamo_shop.gateway.storefront import view
from dynamo_shop.services.catalog import servicer as catalog_servicer
from dynamo_shop.services.inventory import indexer as stock_indexer
from dynamo_shop.services.recommendation import servicer as recommendations
from dynamo_shop.services.search import facets, indexer, signals, windows
from dynamo_shop.services.search.index import ProductIndex
from dynamo_shop.services.search.queries import Criteria
from dynamo_shop.services.search.schema import hash_key
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.loading import ProductLoader

pytestmark = pytest.mark.slow

ORDERS = ["g7-Mx"] * 3 + ["g4-Sx", "g4-Mx"] * 2
"""One product sells most in all, and another in one size."""
GRAPHQL = """query($token: String!) { search(limit: 9, pageToken: $token) {
    hits { product { productId } } groupedTotal nextPageToken
    categories { value groupedCount } } }"""


class Item(NamedTuple):
    sku: str
    group: str
    category: str
    size: str
    price: int
    stock: int
    is_sold: bool = True


Filter = Callable[[Item], bool]
SEARCHES: list[tuple[str, str, Filter]] = [
    ("", "", lambda item: True),
    ("query=plain", "q=plain", lambda item: True),
    ("categories=shirts", "category=shirts", lambda item: item.category == "shirts"),
    ("attributes=size:M", "attribute=size:M", lambda item: item.size == "M"),
    ("max_price=14+USD", "max_price=14", lambda item: item.price <= 14),
]
"""The parameters of the API and of the page, and the products that they ask for."""


def draw_catalog() -> dict[str, Item]:
    """Every third product is sold out in all its sizes."""
    rng, items = Random(1), []
    for number in range(36):
        sizes = ("S", "M", "L", "XL")[: rng.randint(2, 4)] if number < 27 else ("",)
        for size in sizes:
            stock = rng.choice((0, 3, 50)) if number % 3 else 0
            category = "shirts" if size else "vases"
            group = f"g{number}"
            items.append(Item(f"{group}-{size}x", group, category, size, rng.randint(9, 19), stock))
    return {item.sku: item for item in items}


async def import_items(web: Web, folder: Path, items: Iterable[Item]) -> None:
    """The lowest prices are those of a sale."""
    lines = ["sku,name,price,sale price,stock,category,size,group id,status,featured"]
    for sku, group, category, size, price, stock, is_sold in items:
        status = "active" if is_sold else "archived"
        prices = (25, price) if price < 12 else (price, "")
        cells = [sku, f"Plain {category}", *prices, stock, category, size, size and group, status]
        lines.append(",".join(map(str, [*cells, "yes"])))
    (file := folder / "products.csv").write_text("\n".join(lines))
    loader = ProductLoader(web.gateway.peers, default_stock=None, reset_stock=True)
    await loader.load(read_product_file(file, None, None))


async def read_api(client: Client, path: str, field: str) -> tuple[list[Any], dict[str, Any]]:
    """Return the entries of all pages, and the last page."""
    entries, token = [], ""
    while True:
        page = await client.ok("GET", f"{path}&page_token={token}")
        entries += page[field]
        token = page["next_page_token"].replace("+", "%2B")
        if not token:
            return entries, page


async def read_pages(shopper: Shopper, path: str, pattern: str) -> list[str]:
    found: list[str] = []
    while path:
        page = await shopper.open(path)
        found += re.findall(pattern, page.html)
        path = next((link["href"] for _, link in page.tags if link.get("rel") == "next"), "")
    return found


def count_groups(items: Iterable[Item]) -> int:
    return len({item.group for item in items})


def check_tiles(tiles: list[Item], matches: list[Item], sort: str) -> None:
    """Each group has one tile. It is a variant in stock if there is one, and in the right place."""
    assert sorted(tile.group for tile in tiles) == sorted({item.group for item in matches})
    for tile in tiles:
        variants = [item for item in matches if item.group == tile.group]
        choices = [item for item in variants if item.stock] or variants
        assert tile in choices
        if sort.startswith("price"):
            choose = min if sort == "price_ascending" else max
            assert tile.price == choose(item.price for item in choices)
    order: Any = {
        "unspecified": [not tile.stock for tile in tiles],
        "best_selling": [
            -sum(ORDERS.count(i.sku) for i in matches if i.group == tile.group) for tile in tiles
        ],
        "price_ascending": [tile.price for tile in tiles],
        "price_descending": [-tile.price for tile in tiles],
    }[sort]
    assert order == sorted(order), sort


async def check_shoppers_lists(web: Web, catalog: dict[str, Item]) -> None:
    api, ann = web.guest(), Shopper(web)
    sold = [item for item in catalog.values() if item.is_sold]
    for terms, page_terms, accepts in SEARCHES:
        matches = list(filter(accepts, sold))
        for sort in ("unspecified", "best_selling", "price_ascending", "price_descending"):
            hits, page = await read_api(api, f"/api/search?limit=13&{terms}&sort={sort}", "hits")
            tiles = [catalog[hit["product"]["product_id"]] for hit in hits]
            check_tiles(tiles, matches, sort)
            assert [hit["sold_out"] for hit in hits] == [not tile.stock for tile in tiles]
            assert (page["total"], page["grouped_total"]) == (len(matches), len(tiles))
        sized = [item for item in (sold if "size" in terms else matches) if item.size]
        assert {each["value"]: each["grouped_count"] for each in page["attributes"]} == {
            f"size:{item.size}": count_groups(e for e in sized if e.size == item.size)
            for item in sized
        }
        path = f"/search?{page_terms}&sort=price_ascending"
        skus = await read_pages(ann, path, r'class="tile"><a href="/product/([^"]+)')
        check_tiles([catalog[sku] for sku in skus], matches, "price_ascending")
        assert f" {len(skus)} products" in ann.page.text

    sizes = {c: count_groups(i for i in sold if i.category == c) for c in ("shirts", "vases")}
    text = (await ann.open("/categories")).text
    assert all(f"{name.title()} {size} products" in text for name, size in sizes.items())
    tiles, token = [], None
    while token != "":
        answer = await api.ok("POST", "/graphql", query=GRAPHQL, variables={"token": token or ""})
        page = answer["data"]["search"]
        tiles += [catalog[hit["product"]["productId"]] for hit in page["hits"]]
        token = page["nextPageToken"]
    check_tiles(tiles, sold, "unspecified")
    assert page["groupedTotal"] == len(tiles)
    assert {each["value"]: each["groupedCount"] for each in page["categories"]} == sizes

    for path, items in (("featured", sold), ("variants/g4", [i for i in sold if i.group == "g4"])):
        products, _ = await read_api(api, f"/api/{path}?", "products")
        assert [each["product_id"] for each in products] == sorted(item.sku for item in items)
    rows = (await ann.open("/")).html.split('class="shelf"')[1:]
    shown = [re.findall(r'href="/product/(g\d+)-', row) for row in rows]
    assert len(shown[0]) == len(set(shown[0])) == 8
    popular = (await api.ok("GET", "/api/top-sellers?limit=2"))["products"]
    assert count_groups(catalog[each["product_id"]] for each in popular) == 2


async def check_staff_lists(
    api: Client, sam: Shopper, catalog: dict[str, Item], had: set[str]
) -> None:
    """`had` are the products that have ever had stock."""
    sold = sorted(sku for sku, item in catalog.items() if item.is_sold)
    short = [sku for sku in sold if catalog[sku].stock <= 10]
    shirts = [sku for sku in sold if catalog[sku].size]
    editors, rows = r'href="/staff/products/([^"]+)/edit', r'action="/staff/stock/([^"?]+)'
    for path, pattern, expected in (
        ("/staff/products", editors, sold),
        ("/staff/products?q=shirts", editors, shirts),
        ("/staff/stock", rows, sorted({*sold, *had})),
        ("/staff/stock?q=shirts", rows, shirts),
        ("/staff/stock?short=1", rows, short),
    ):
        assert sorted(await read_pages(sam, path, pattern)) == expected, path
    for path, field, expected in (
        ("products?limit=30", "products", sold),
        ("stock?limit=30", "stocks", sorted({*sold, *had})),
        ("stock?limit=30&omit_removed=true", "stocks", sold),
        ("stock?limit=30&omit_removed=true&only_short=true", "stocks", short),
    ):
        entries, _ = await read_api(api, f"/api/admin/{path}", field)
        assert sorted(each["product_id"] for each in entries) == expected, path


async def wait_for_indexes(web: Web, catalog: dict[str, Item]) -> None:
    sold = {sku: item for sku, item in catalog.items() if item.is_sold}
    search: Any = next(
        each for service, each in web.shop.server.running if service.name == "search"
    )

    async def is_settled() -> bool:
        if (reader := search._indexer.reader) is None:
            return False
        prices = {each.product_id: each.price.units for each in reader.list_products()}
        sales = sum(each.amount for each in search._signals._sales.values())
        listed = await web.call("inventory.ListStock", limit=200, omit_removed=True)
        return (
            prices == {sku: item.price for sku, item in sold.items()}
            and reader.list_sold_out() == {hash_key(s) for s in sold if not sold[s].stock}
            and round(sales) == len(ORDERS)
            and len(listed.stocks) == len(sold)
        )

    await eventually(is_settled)


async def test_every_list_has_what_it_says(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in (
        (windows, "WINDOW_MATCHES", 11),
        (facets, "_PASS_BUCKETS", 40),
        (indexer, "COMMIT_INTERVAL_S", 0),
        (signals, "SALES_PACE_S", 0.01),
        (stock_indexer, "FEED_PAUSE_S", 0.01),
        (view, "OVERVIEW_TTL_S", 0),
        (view, "STOCK_TTL_S", 0.001),
        (catalog_servicer, "FEATURED_MAX", 7),
        (recommendations, "TOP_SELLERS_TTL_S", 0.001),
    ):
        monkeypatch.setattr(module, name, value)
    catalog, rng = draw_catalog(), Random(2)
    async with running_gateway(tmp_path) as web:
        web.gateway.flags.apply(PATIENT)
        api, sam = await web.sign_up("sue", "staff"), await Shopper(web).register("sam", "staff")
        await import_items(web, tmp_path, catalog.values())
        had = {sku for sku, item in catalog.items() if item.stock}
        for number, sku in enumerate(ORDERS):
            await confirm_order(web.shop, f"o{number}", "bob", sku)
        async with background_work(web.shop, "search", "inventory", "events", "order"):
            for is_updated in (False, True):
                if is_updated:
                    for item in rng.sample([i for i in catalog.values() if i.group != "g4"], 50):
                        catalog[item.sku] = item._replace(
                            price=rng.randint(9, 19),
                            stock=rng.choice((0, 3, 50))
                            if (stays := rng.random() < 0.6)
                            else item.stock,
                            is_sold=stays,
                        )
                    await import_items(web, tmp_path, catalog.values())
                    had |= {sku for sku, item in catalog.items() if item.stock}
                await wait_for_indexes(web, catalog)
                await check_shoppers_lists(web, catalog)
                await check_staff_lists(api, sam, catalog, had)


def test_groups_are_counted_exactly_in_a_large_index() -> None:
    """An estimate of distinct values is already wrong for hundreds."""
    index, sizes = ProductIndex(None), ("S", "M", "L")
    for size in sizes:  # a segment each
        numbers = range(900 if size == "L" else 1_100)
        fields: Any = {"attributes": {"size": size}, "categories": ["shirts"]}
        index.apply([product(f"{size}{n}", group_id=f"g{n}", **fields) for n in numbers], set())
        index.commit(b"")
    criteria = Criteria(("mug",), ((), (), ()), (), "", SEARCH_SORT_UNSPECIFIED)
    summary = index.reader.search(criteria, []).summary
    assert (summary.total, summary.grouped_total, summary.estimated) == (3_100, 1_100, False)
    counts = [*summary.categories, *summary.attributes]
    assert [each.grouped_count for each in counts] == [1_100, 1_100, 1_100, 900]


async def test_pages_say_when_a_count_is_estimated_or_a_list_is_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("SAMPLE_PRODUCTS", "EXACT_VARIANTS"):
        monkeypatch.setattr(facets, name, 20)
    monkeypatch.setattr(windows, "WINDOW_MATCHES", 30)
    monkeypatch.setattr("dynamo_shop.gateway.storefront.pages.browsing.ALL_FACET_VALUES", 2)
    async with running_gateway(tmp_path) as web:
        await import_items(web, tmp_path, draw_catalog().values())
        async with background_work(web.shop, "search"):
            ann = Shopper(web)
            ann.url = "/search"
            await ann.reload_until("All products About ")
            assert re.search(r"Shirts about \d+ Vases 9 ", ann.page.text)
            text = (await ann.open("/categories")).text
            assert re.search(r"the 2 largest.* Shirts About \d+ products Vases 9 products", text)
