"""A small update changes what it states and nothing else, and one row never stops the others."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import product
from shop.imports import Merchant, running_merchant
from shop.store import Fault

from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.tools.importer import batching, loading

SHIRTS = (
    "sku,name,price,stock,group id,size,description",
    "S,Shirt,30,20,shirt,S,Linen",
    "M,,30,20,shirt,M,",
)
LAMP = (
    "sku,name,price,sale price,date sale price starts,date sale price ends",
    "lamp,Lamp,10,8,2030-06-01,2030-06-30",
)
SHOPIFY = "Handle,Title,Option1 Name,Option1 Value,Variant SKU,Variant Price"
WOO = "ID,Type,SKU,Name,Stock,Regular price,Parent,Attribute 1 name,Attribute 1 value(s)"
MAGENTO = "sku,store_view_code,name,visibility,price,configurable_variations"


@pytest.fixture
async def merchant(tmp_path: Path) -> AsyncIterator[Merchant]:
    async with running_merchant(tmp_path) as merchant:
        yield merchant


async def describe(merchant: Merchant) -> dict[str, str]:
    """Return the name, group, price and units by id."""
    return {
        id: f"{each.product.name}|{each.product.group_id}|{each.prices[0]}|{each.units}"
        for id, each in (await merchant.read()).items()
    }


@pytest.mark.parametrize(
    ("update", "expected"),
    [
        (f"{SHIRTS[0]}\nM,Shirt,32,20,shirt,M,", "Shirt (M)|shirt|32.00|20"),
        ("sku,name,price\nM,Shirt,32", "Shirt (M)|shirt|32.00|20"),
        ("sku,price\nM,32", "Shirt (M)|shirt|32.00|20"),
        ("sku,stock\nM,7", "Shirt (M)|shirt|30.00|7"),
        ("sku,price,stock\nM,,7", "Shirt (M)|shirt|30.00|7"),
        ("SKU;Count\nM;7", "Shirt (M)|shirt|30.00|7"),
        ("sku,size\nM,XL", "Shirt (XL)|shirt|30.00|20"),
        ("sku,name,group id\nM,Blouse,shirt", "Blouse (M)|shirt|30.00|20"),
        ("sku,name,group id\nM,Blouse,", "Blouse||30.00|20"),
    ],
)
async def test_one_variant_is_updated(merchant: Merchant, update: str, expected: str) -> None:
    await merchant.load(*SHIRTS)
    assert not (await merchant.load(update, reset=True)).problems
    assert await describe(merchant) == {"S": "Shirt (S)|shirt|30.00|20", "M": expected}
    assert (await merchant.read())["M"].product.description == "Linen"


async def test_a_cell_that_is_not_applied_gets_a_note(merchant: Merchant) -> None:
    await merchant.load(
        "sku,name,price,group id,size,description,summary", "S,Tee,5,t,S,Long,Short"
    )
    result = await merchant.load("sku,name,summary", "S,Internal name,Shorter")
    assert result.counts == {"unchanged": 1}
    assert "column description" in result.notes[0]
    assert "`group id`" in result.notes[1]


async def test_one_row_adds_a_variant_or_attaches_it_again(merchant: Merchant) -> None:
    await merchant.load(*SHIRTS)
    await merchant.office.call("catalog.PutProduct", product=product("M", "Shirt", "30"))
    for size in "LM":
        await merchant.load(SHIRTS[0], f"{size},Shirt,30,20,shirt,{size},")
    assert await describe(merchant) == {id: f"Shirt ({id})|shirt|30.00|20" for id in "SML"}


@pytest.mark.parametrize(
    ("update", "prices"),
    [
        ("sku,name,price,stock\nlamp,Lamp,10,4", ["8.00", "07-01 10.00"]),
        ("sku,price\nlamp,12", ["8.00", "07-01 12.00"]),
        ("sku,sale price\nlamp,7", ["7.00", "07-01 10.00"]),
        ("sku,sale price\nlamp,", ["10.00"]),
        ("sku,date sale price ends\nlamp,2030-07-09", ["8.00", "07-10 10.00"]),
        ("sku,date sale price starts\nlamp,2030-06-20", ["10.00", "06-20 8.00", "07-01 10.00"]),
    ],
)
async def test_a_sale_changes_in_parts(merchant: Merchant, update: str, prices: list[str]) -> None:
    await merchant.load(*LAMP)
    result = await merchant.load(update)
    assert (await merchant.read())["lamp"].prices == prices
    assert ("updated" in result.counts) == (prices != ["8.00", "07-01 10.00"])


async def test_a_sale_that_has_ended_does_not_start_again(merchant: Merchant) -> None:
    await merchant.load(*LAMP)
    merchant.office.now_ms += 30 * 86_400_000
    await merchant.load("sku,price,sale price", "lamp,10,8")
    assert (await merchant.read())["lamp"].prices == ["10.00"]


async def test_a_price_beside_a_compare_at_price_is_the_selling_price(merchant: Merchant) -> None:
    await merchant.load(f"{SHOPIFY},Variant Compare At Price", "mug,Mug,,,MUG,8,12")
    await merchant.load("sku,price", "MUG,9")
    mug = (await merchant.read())["MUG"].product
    assert (mug.price.units, mug.regular_price.units) == (9, 12)


@pytest.mark.parametrize(
    ("row", "cause"),
    [
        ("lamp,,7,", "not above the sale price"),
        ("vase,,7,", "in EUR, not USD"),
        ("vase,,7,JPY", "no exchange rate"),
        ("typo,,7,", "no product 'typo'"),
        ("lamp,7", "2 fields"),
    ],
)
async def test_a_refused_row_names_its_cause(merchant: Merchant, row: str, cause: str) -> None:
    await merchant.load(*LAMP, "vase,Vase,5 EUR,,,", "mug,Mug,5,,,")
    before, update = await describe(merchant), ("sku,note,price,currency", row, "mug,,6,")
    with pytest.raises(InvalidArgument):
        await merchant.load(*update, skips_invalid=False)
    assert await describe(merchant) == before
    (problem,) = (await merchant.load(*update)).problems
    assert problem.startswith("line 2")
    assert cause in problem
    assert await describe(merchant) == before | {"mug": "Mug||6.00|0"}


async def test_only_a_status_restores_an_archived_product(merchant: Merchant) -> None:
    await merchant.load("sku,name,price,brand", "mug,Mug,5,Acme")
    await merchant.office.call("catalog.DeleteProduct", product_id="mug")
    assert (await merchant.load("sku,name,price,stock", "mug,Mug,5,3")).counts == {"unsold": 1}
    assert (await merchant.load("sku,status", "mug,active")).counts == {"created": 1}
    assert (await merchant.read())["mug"].product.brand == "Acme"


@pytest.mark.parametrize("skus", [("PIPE 1/2", "PIPE 1-2"), ("PIPE-1-2", "PIPE 1/2")])
@pytest.mark.parametrize("is_one_file", [False, True])
async def test_skus_with_one_spelling_stay_apart(
    merchant: Merchant, skus: tuple[str, str], is_one_file: bool
) -> None:
    rows = [f"{sku},Pipe,5,1" for sku in skus]
    for part in [rows] if is_one_file else [rows[:1], rows[1:]]:
        await merchant.load("sku,name,price,stock", *part)
    await merchant.load("sku,stock", f"{skus[1]},8", f"{skus[0]},7", reset=True)
    stored = await merchant.read()
    assert (stored.pop("PIPE-1-2").units, [each.units for each in stored.values()]) == (7, [8])
    await merchant.load("sku,status", f"{skus[1]},draft")
    assert list(await merchant.read()) == ["PIPE-1-2"]


async def test_a_skus_accents_may_have_either_encoding(merchant: Merchant) -> None:
    await merchant.load("sku,name,price", "Caf\u00e9,Coffee,5", "The\u0301,Tea,5")
    result = await merchant.load("sku,price", "Cafe\u0301,6", "Th\u00e9,6")
    assert result.counts == {"updated": 2}


async def test_a_product_without_a_record_keeps_its_id(merchant: Merchant) -> None:
    """As a release up to 0.6.0 left it."""
    await merchant.office.call("catalog.PutProduct", product=product("PIPE-1-2", "Half inch"))
    other = "sku,name,price\nPIPE 1-2,Adapter,9"
    assert "belongs to 'Half inch'" in (await merchant.load(other)).problems[0]
    assert (await merchant.load("sku,name,price\nPIPE 1/2,Half inch,5")).counts == {"unchanged": 1}
    assert (await merchant.load(other)).counts == {"created": 1}
    assert (await describe(merchant))["PIPE-1-2"] == "Half inch||5.00|0"


@pytest.mark.parametrize(
    ("is_known", "update", "cause"),
    [
        (False, f"{SHOPIFY},Status\ncopy,Map copy,,,M,1,draft", "may be a copy"),
        (False, f"{SHOPIFY},Status\ncopy,Tee,Size,S,T,5,draft", "may be a copy"),
        (True, "Title,Variant SKU,Variant Price\nMap copy,M,1", "`Handle`"),
        (True, "Variant SKU,Status\nM,draft", "`Handle`"),
    ],
)
async def test_a_draft_does_not_replace_the_product_with_its_sku(
    merchant: Merchant, is_known: bool, update: str, cause: str
) -> None:
    header, drafts = f"{SHOPIFY},Status", ["copy,Map copy,,,M,1,draft"] * is_known
    await merchant.load(header, "map,Map,,,M,4,active", "tee,Tee,Size,S,T,5,active", *drafts)
    before = await describe(merchant)
    assert cause in (await merchant.load(update)).problems[0]
    assert await describe(merchant) == before
    assert (await merchant.load("sku,price", "M,6")).counts == {"updated": 1}
    removal = await merchant.load(header, "map,Map,,,M,4,draft", "tee,Top,Size,S,T,5,draft")
    assert removal.counts == {"removed": 2}


@pytest.mark.parametrize(("first", "second"), [("active", "draft"), ("draft", "active")])
async def test_a_variant_inherits_its_status_only_from_its_groups_first_row(
    merchant: Merchant, first: str, second: str
) -> None:
    header, rest = "sku,name,price,group id,size,status", (f"M,,5,t,M,{second}", "L,,5,t,L,")
    await merchant.load(header, f"S,Tee,5,t,S,{first}", *rest)
    before = await describe(merchant)
    result = await merchant.load(header, *(row.replace(",,", ",Tee,", 1) for row in rest))
    assert "status" in " ".join([*result.problems, *result.notes])
    assert await describe(merchant) == before
    await merchant.load(header, f"S,Tee,5,t,S,{second}", *rest)
    assert len(await describe(merchant)) == (3 if second == "active" else 0)


async def test_a_product_that_is_archived_during_an_import_stays_archived(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def archive_first(method: Any, request: Any, service: str) -> Any:
        await merchant.office.call("catalog.DeleteProduct", product_id="mug")
        return await batching.call_once(method, request, service)

    await merchant.load("sku,name,price", "mug,Mug,5")
    monkeypatch.setattr(loading, "call_once", archive_first)
    assert (await merchant.load("sku,price", "mug,6")).counts == {"updated": 1}
    mug = (await merchant.office.call("catalog.GetStoredProduct", product_id="mug")).product
    assert (mug.removed, mug.price.units) == (True, 6)


async def test_a_draft_without_its_sku_needs_a_status(merchant: Merchant) -> None:
    await merchant.load("sku,name,price,status", "A1,Idea,1,draft", "A2,Mug,5,active")
    result = await merchant.load("name,price", "Idea,1")
    assert result.counts == {"unsold": 1}
    assert "`status`" in result.notes[0]
    assert (await merchant.load("name,price,status", "Idea,1,active")).counts == {"created": 1}


async def test_a_row_without_its_sku_creates_no_copy(merchant: Merchant) -> None:
    await merchant.load(*SHIRTS, "pipe-1-2,Pipe 1/2,1,1,,,")
    for row in ("Shirt,9", "Pipe 1-2,9"):
        assert (await merchant.load("name,price", row)).counts == {"invalid": 1}
    assert (await merchant.load("name,price", "Shirt dress,9")).counts == {"created": 1}


@pytest.mark.parametrize(
    ("export", "update", "id", "expected"),
    [
        pytest.param(
            (SHOPIFY, "tee,Tee,Size,S,A,5", "tee,,,M,B,5"),
            ("Handle,Title,Variant SKU,Variant Price", "tee,Tee,B,6"),
            "B",
            "Tee (M)|tee|6.00|0",
            id="Shopify without option columns",
        ),
        pytest.param(
            (SHOPIFY, "tee,Tee,Size,S,,5", "tee,,,M,,5"),
            (SHOPIFY, "tee,,,M,,6"),
            "tee-m",
            "Tee (M)|tee|6.00|0",
            id="Shopify without a SKU and the first row",
        ),
        pytest.param(
            (SHOPIFY, "tee,Tee,Size,S,T,5", "tee,,,M,T,5"),
            (SHOPIFY, "tee,Tee,Size,S,T,6"),
            "T-tee-s",
            "Tee (S)|tee|6.00|0",
            id="Shopify with a shared SKU",
        ),
        pytest.param(
            (WOO, '1,variable,cap,Cap,,,,Size,"S, M"', "2,variation,A,,3,5,id:1,Size,S"),
            (WOO, "2,variation,A,,4,6,id:1,Size,S"),
            "A",
            "Cap (S)|cap|6.00|4",
            id="WooCommerce without the parent",
        ),
        pytest.param(
            (MAGENTO, "A,,Tee-S,Not Visible Individually,5,", 'T,,Tee,Catalog,,"sku=A,size=S"'),
            (MAGENTO, "A,,Tee-S,Not Visible Individually,6,"),
            "A",
            "Tee (S)|T|6.00|0",
            id="Magento without the parent",
        ),
        pytest.param(
            (MAGENTO, "A,,Bag,Catalog,5,", "A,french,Sac,,4,"),
            (MAGENTO, "A,french,Sac,,4,"),
            "A",
            "Bag||5.00|0",
            id="Magento with only a store view",
        ),
        pytest.param(
            ("sku,product_online,name,price,qty,is_in_stock", "A,1,Bag,5,99,0"),
            ("sku,qty", "A,12"),
            "A",
            "Bag||5.00|12",
            id="Magento with a new count for a sold-out product",
        ),
    ],
)
async def test_a_platforms_partial_update(
    merchant: Merchant, export: tuple[str, ...], update: tuple[str, ...], id: str, expected: str
) -> None:
    await merchant.load(*export)
    before = await describe(merchant)
    assert not (await merchant.load(*update, reset=True)).problems
    assert id in before
    assert await describe(merchant) == before | {id: expected}


async def test_a_count_in_a_second_warehouse_stops_no_other(merchant: Merchant) -> None:
    call = merchant.office.call
    await merchant.load("sku,name,price,stock", *(f"{id},Mug,5,20" for id in "abc"))
    await call("inventory.Receive", product_id="a", quantity=9, warehouse_id="x", request_id="r")
    await call("inventory.Receive", product_id="b", quantity=9, warehouse_id="x", request_id="r")
    await call("inventory.Adjust", product_id="b", difference=-20, request_id="s")
    result = await merchant.load("sku,price,stock", *(f"{id},6,4" for id in "abc"), reset=True)
    assert result.counts == {"updated": 2, "stocked": 2, "invalid": 1}
    assert result.problems[0].startswith("line 2, stock: cannot set the stock of 'a'")
    assert await describe(merchant) == {"a": "Mug||5.00|29", "b": "Mug||6.00|4", "c": "Mug||6.00|4"}
    (moved,) = (await call("inventory.GetAvailability", product_ids=["b"])).stocks
    assert moved.warehouses == {"x": 4}


async def test_a_count_can_return_to_an_earlier_value(merchant: Merchant) -> None:
    for step, units in enumerate((3, 0, 3, 0, 3)):
        await merchant.load("sku,name,price,stock", f"mug,Mug,5,{units}", reset=not units)
        reset_id = "" if units else f"reset-{step}"
        await merchant.office.call(
            "inventory.BatchSetStock", units={"cup": units}, reset_id=reset_id
        )
        found = await merchant.office.call("inventory.GetAvailability", product_ids=["mug", "cup"])
        assert [each.on_hand for each in found.stocks] == [units, units]


@pytest.mark.parametrize("table", ["shop_product", "shop_stock"])
async def test_the_counts_survive_a_retry(merchant: Merchant, table: str) -> None:
    async def lose_one_reply(name: str, is_write: bool) -> Fault | None:
        return faults.pop() if faults and is_write and name == table else None

    faults, ids = [Fault.ACK_LOST], [f"p{number}" for number in range(6)]
    await merchant.load("sku,name,price,stock", *(f"{id},Mug,5,20" for id in ids))
    merchant.office.store.fault_hook = lose_one_reply
    result = await merchant.load("sku,price,stock", *(f"{id},6,15" for id in ids), reset=True)
    assert (result.counts, faults) == ({"updated": 6, "stocked": 6}, [])
    assert {*(await describe(merchant)).values()} == {"Mug||6.00|15"}


async def test_batches_shrink_until_a_busy_shop_finishes_them(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(method: Any, request: Any, service: str) -> Any:
        response = await batching.call_once(method, request, service)
        if len(getattr(request, "products", ())) > 3:
            raise PeerFailed("DEADLINE_EXCEEDED", "", "too slow", unknown=True)
        return response

    monkeypatch.setattr(loading, "call_once", time_out)
    monkeypatch.setattr(batching, "draw_pauses_ms", lambda: iter(int, 1))
    result = await merchant.load("sku,name,price,stock", *(f"p{n},Mug,5,2" for n in range(40)))
    assert result.counts == {"created": 40, "stocked": 40}
    monkeypatch.setattr(batching, "STALL_MS", 0)
    with pytest.raises(PeerFailed):
        await merchant.load("sku,price", *(f"p{n},6" for n in range(40)))


async def test_large_products_are_compared_in_several_responses(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_shop.services.catalog.servicer.RESPONSE_BYTES_MAX", 1)
    await merchant.load(*SHIRTS)
    assert (await merchant.load(*SHIRTS)).counts == {"unchanged": 2}
    assert await merchant.office.refuse("catalog.PutImportRecords", records={"a": "x" * 5000})


async def test_a_name_that_ends_with_an_option_survives_a_repeat(merchant: Merchant) -> None:
    lines = f"{SHOPIFY},Option2 Name,Option2 Value", "coat,Coat in Red,Size,40,C,5,Color,Red"
    await merchant.load(*lines)
    assert (await merchant.load(*lines)).counts == {"unchanged": 1}


async def test_an_unchanged_magento_cell_keeps_categories_without_paths(merchant: Merchant) -> None:
    """Release 0.9.0 stored no paths."""
    names = ["men", "tops", "women", "sale"]
    await merchant.load("sku,name,price,categories", f'tee,Tee,5,"{", ".join(names)}"')
    cell = "Default Category/Men/Tops,Default Category/Women/Sale"
    await merchant.load("sku,categories", f'tee,"{cell}"')
    assert (await merchant.read())["tee"].product.categories == names
