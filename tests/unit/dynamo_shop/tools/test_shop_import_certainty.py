"""The import reads stock, identity and status correctly, or refuses the row with the cause."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from shop.imports import Merchant, running_merchant

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.options import ReadOptions

VARIANT = "Handle,Title,Option1 Name,Option1 Value"
SHOPIFY = f"{VARIANT},Variant SKU,Variant Price,Status\n"
WOO = "ID,Type,SKU,Name,Published,Regular price,Parent,Attribute 1 name,Attribute 1 value(s)\n"
CAP = WOO + "1,variable,cap,Cap,1,,,Size,S\n2,variation,cap-s,Cap - S,1,5,cap,Size,S"
SHEET = "sku,name,price\n"
STATES = "Location,Incoming,Unavailable,Committed,Available,On hand"
EDITABLE = (
    "Location,Unavailable (not editable),Committed (not editable),Available (not editable),"
    "On hand (current),On hand (new)"
)


@pytest.fixture
async def merchant(tmp_path: Path) -> AsyncIterator[Merchant]:
    async with running_merchant(tmp_path) as merchant:
        yield merchant


@pytest.mark.parametrize(
    ("titles", "rows", "expected"),
    [
        (STATES, ["A,9,0,1,0,1"], 0),
        (STATES, ["A,0,1,2,4,7", "B,0,0,0,4,4", "C" + ",not stocked" * 5], 8),
        (STATES, ["A,0,0,2,-2,0", "B,0,0,0,5,5"], 3),
        (STATES, ["A,0,0,1,0,9"], "0 is not 9 on hand"),
        (STATES, ["A,0,0,0,1,1", "A,0,0,0,1,1"], "repeats a location"),
        (STATES, ["A,0,0,0,1,1", "B,,,,,"], "has no count"),
        (EDITABLE, ["A,1,2,4,7,"], 4),
        (EDITABLE, ["A,1,2,4,7,10"], 7),
        ("Available", ["6"], 6),
        ("Qty,Reserved", ["6,2"], 4),
        ("Qty,Available", ["6,no"], 0),
        ("Qty,Available", ["6,1"], "1 is not 6"),
        ("Qty,Stock status", ["6,outofstock"], 0),
        ("Qty,Availability", ["6,ask us"], "'ask us' is unknown"),
    ],
)
@pytest.mark.parametrize("key", [(f"{VARIANT},SKU", "ring,Ring,Size,7,R"), ("sku", "R")])
async def test_only_unsold_units_are_stock(
    merchant: Merchant, key: tuple[str, str], titles: str, rows: list[str], expected: int | str
) -> None:
    await merchant.load(SHOPIFY + "ring,Ring,Size,7,R,90,active")
    await merchant.load("sku,stock", "R,50")
    result = await merchant.load(f"{key[0]},{titles}", *(f"{key[1]},{r}" for r in rows), reset=True)
    if isinstance(expected, str):
        assert expected in result.problems.pop()
        expected = 50
    assert (result.problems, (await merchant.read())["R"].units) == ([], expected)


async def test_counts_under_a_locations_name_are_not_ignored(merchant: Merchant) -> None:
    with pytest.raises(InvalidArgument, match="Available"):
        await merchant.load(f"{VARIANT},SKU,HS Code,COO,Workshop", "ring,Ring,Size,7,R,,,3")


@pytest.mark.parametrize(
    ("first", "second", "cause"),
    [
        (SHEET + "00417,Knocker,4", SHEET + "417,Brass knocker,5", "'00417'"),
        (SHEET + "00417,Knocker,4\n417,Bell,9", SHEET + "417,Knocker,5", "'00417'"),
        (SHEET + "1.10,Bolt,4", SHEET + "1.1,Bolt,5", "'1.10'"),
        (SHEET + "ab-1,Bolt,4", SHEET + "AB-1,Bolt,5", "'ab-1'"),
        (SHEET + "3-4,Bolt,4", SHEET + "04-Mar,Bolt,5", "'3-4'"),
        (SHEET + "12345678901234567,A,4", SHEET + "12345678901234500,A,5", "another SKU"),
        (SHEET + ",Bolt,4", SHEET + "B1,Bolt,5", "'bolt'"),
        (SHOPIFY + "bag,Bag,Color,Tan,,4,", SHOPIFY + "bag,Satchel,Color,Tan,B,5,", "'bag-tan'"),
        (SHOPIFY + "bag,Bag,Color,Tan,A,4,", SHOPIFY + "bag,Satchel,Color,Tan,B,5,", "'A'"),
        (SHOPIFY + "bag,Bag,,,A,4,", SHOPIFY + "bag,Bag,,,B,5,", "'A'"),
        (SHOPIFY + "bag,Bag,,,A,4,", SHOPIFY + "bag,Satchel,,,B,5,", "'A'"),
        (SHOPIFY + "bag,Bag,,,A,4,", SHOPIFY + "bag,Bag,Color,Tan,B,5,", "'A'"),
        (SHOPIFY + "bag,Bag,,,,4,", SHOPIFY + "bag,Bag,,,B,4,archived", "'bag'"),
        (WOO + "7,simple,,Jam,1,4,,,", WOO + "7,simple,J,Jam,1,5,,,", "'7'"),
        (WOO + "7,simple,A,Jam,1,4,,,", WOO + "7,simple,B,Jelly,1,5,,,", "'A'"),
        (CAP, CAP.replace("cap", "hat"), "'cap-s'"),
        (CAP, WOO + "1,variable,cap,Cap,0,,,Size,S", "group of variants"),
        (CAP, "sku,status\ncap,archived", "group of variants"),
        (CAP, "sku,price\ncap,9", "group of variants"),
        (CAP, "sku,status\ntypo,archived", "no product 'typo'"),
        (CAP, "sku,status\n4E+12,archived", "rounded"),
        (CAP, "sku,status\ncap-s,active\ncap-s,archived", "line 2 sells"),
        (CAP, "sku,name,price,status\nx,X,1,seasonal", "'seasonal' is unknown"),
        (CAP, "sku,name,price,visibility\nx,X,1,members", "'members' is unknown"),
        (CAP, WOO + "9,subscription,box,Box,1,4,,,", "cannot sell"),
        (CAP, "sku,name,price,group id,wick\na,C,1,c,Wood\nb,C,1,c,Cotton", "`option 1 name`"),
    ],
)
async def test_an_unclear_row_is_refused(
    merchant: Merchant, first: str, second: str, cause: str
) -> None:
    assert not (await merchant.load(first)).problems
    before = await merchant.read()
    assert cause in (await merchant.load(second)).problems[0]
    assert await merchant.read() == before


async def test_a_file_with_both_rows_tells_similar_products_apart(merchant: Merchant) -> None:
    await merchant.load(SHEET + "00417,Knocker,4")
    result = await merchant.load(SHEET + "417,Bell,9", "00417,Knocker,4")
    assert result.counts == {"created": 1, "unchanged": 1}
    result = await merchant.load(SHEET + "B2,Bell,7")
    assert result.counts == {"created": 1}
    assert "another SKU" in result.notes[0]


@pytest.mark.parametrize(
    ("title", "on", "off"),
    [
        *(("status", "Active", word) for word in ("Discontinued", "hidden", "deleted", "no")),
        ("Active", "yes", "no"),
        ("Discontinued?", "no", "x"),
    ],
)
@pytest.mark.parametrize("other", ["note", "date sale price starts", "attribute set code"])
async def test_a_status_applies(
    merchant: Merchant, other: str, title: str, on: str, off: str
) -> None:
    for word, ids in ((on, ["007"]), (off, []), (on, ["007"])):
        await merchant.load(f"sku,name,price,{title},{other}", f"007,Lamp,5,{word},")
        assert list(await merchant.read()) == ids


async def test_only_a_filled_status_publishes(merchant: Merchant) -> None:
    await merchant.load("sku,name,price,status", "007,Lamp,5,draft")
    for sku in ("007", "7"):
        result = await merchant.load("sku,name,price,status", f"{sku},Lamp,5,")
        assert result.counts == {"unsold": 1}


async def test_a_scent_tells_variants_apart(merchant: Merchant) -> None:
    await merchant.load("sku,name,price,group id,scent", "a,Candle,5,c,Rose", "b,Candle,5,c,Lime")
    names = {each.product.name for each in (await merchant.read()).values()}
    assert names == {"Candle (Rose)", "Candle (Lime)"}


@pytest.mark.parametrize(
    ("titles", "cells"),
    [
        ("Handle,Product Category", 'tea,"Food, Beverages & Tobacco > Tea"'),
        ("google_product_category", '"Food, Beverages &amp; Tobacco > Tea"'),
        ("availability,product_type", 'in stock,"Food, Beverages & Tobacco > Tea"'),
        ("Type,Categories", r'simple,"Food\, Beverages &amp; Tobacco > Tea"'),
        ("product_online,categories", '1,"Root/Food, Beverages & Tobacco,Root/Tea"'),
    ],
)
async def test_a_comma_in_a_platforms_category(merchant: Merchant, titles: str, cells: str) -> None:
    await merchant.load(f"sku,name,price,{titles}", f"t,Tea,5,{cells}")
    path = ["(path) food, beverages & tobacco > tea"] * (">" in cells)
    expected = ["food, beverages & tobacco", "tea", *path]
    assert (await merchant.read())["t"].product.categories == expected


@pytest.mark.parametrize(
    ("title", "harmless", "costly"),
    [
        ("Variant Taxable", "TRUE", "FALSE"),
        ("Tax status", "taxable", "none"),
        ("tax_class_name", "Taxable Goods", "None"),
        ("Tax class", "parent", "reduced-rate"),
        ("Tax exempt", "no", "yes"),
        ("VAT rate", "", "0"),
        ("Price / International", "", "12.00"),
        ("Variant Requires Shipping", "true", "false"),
        ("Tax rules ID", "1", "2"),
        ("Minimum order", "1", "6"),
        ("Sale start", "", "2027-02-01"),
        ("sale_ends", "0000-00-00", "2027-03-01"),
        ("date_on_sale_to", "", "2027-03-01"),
        ("listing state", "active", "draft"),
        ("Listing status", "Live", "coming soon"),
        ("Unpublished", "no", "yes"),
        ("Sold out", "0", "1"),
        ("Visible in shop", "everywhere", "no"),
        ("Lifecycle", "drafted by Ann", "Archived"),
    ],
)
def test_a_cell_that_cannot_be_applied_refuses_its_row(
    tmp_path: Path, title: str, harmless: str, costly: str
) -> None:
    (file := tmp_path / "in.csv").write_text(f"name,price,{title}\nA,1,{harmless}\nB,1,{costly}")
    contents = read_product_file(file, None, None)
    assert [problem.split(":")[0] for problem in contents.problems] == [f"line 3, {title}"]
    assert [each.product.name for each in contents.products] == ["A"]
    waived = read_product_file(file, None, None, ReadOptions(ignored_columns=[title.upper()]))
    assert [each.product.name for each in waived.products] == ["A", "B"]


@pytest.mark.parametrize("title", ["Purchase price", "Reorder quantity", "shipping_width"])
def test_a_cell_that_customers_do_not_pay_for_gets_a_warning(tmp_path: Path, title: str) -> None:
    (file := tmp_path / "in.csv").write_text(f"name,price,Publisher,{title}\nA,1,Puffin,3")
    contents = read_product_file(file, None, None)
    (warning,) = (note for note in contents.notes if "warning" in note)
    assert warning.startswith(f"line 2: warning: the column {title} ")
    assert not contents.problems


@pytest.mark.parametrize(
    "text",
    [
        "sku,name,price,group id,size,listing state\na,Cap,5,cap,S,draft\nb,,5,cap,M,",
        "Handle,Title,Variant Price,listing state\ncap,Cap,5,draft",
        "Type,SKU,Name,Regular price,Parent,Tax class\n"
        "variable,cap,Cap,,,zero-rate\nvariation,cap-s,Cap - S,5,cap,parent",
        "product_online,sku,name,price,configurable_variations,tax_class_name\n"
        "1,cap,Cap,,sku=cap-s,None\n1,cap-s,Cap S,5,,",
    ],
)
async def test_variants_are_refused_with_their_product(merchant: Merchant, text: str) -> None:
    assert (await merchant.load(text)).problems
    assert not await merchant.read()


async def test_a_draft_is_removed_whatever_its_other_cells_say(merchant: Merchant) -> None:
    await merchant.load("sku,name,price", "a,A,5")
    assert not (await merchant.load("sku,status,taxable", "a,draft,no")).problems
    assert not await merchant.read()


async def test_a_supported_column_cannot_be_ignored(merchant: Merchant) -> None:
    with pytest.raises(InvalidArgument, match="--ignore-column"):
        await merchant.load("sku,name,price,stock", "a,A,5,1", ignored_columns=["stock"])


async def test_a_skipped_check_of_categories_is_reported(merchant: Merchant) -> None:
    assert not (await merchant.load("sku,name,price,category", "tea,Tea,10,food")).notes
    assert not (await merchant.load("sku,price", "tea,11")).notes
    (note,) = (await merchant.load("sku,category", "tea,gifts")).notes
    assert note.startswith("line 2: warning: no pricing service answered")


async def test_no_tax_rate_or_promotion_changes_silently(tmp_path: Path) -> None:
    async with running_merchant(tmp_path, "pricing", "currency") as merchant:
        call, whole = merchant.office.call, "food, beverages & tobacco"
        await merchant.load("sku,name,price,category", f'tea,Tea,10,"{whole}"')
        rate = {"country": "DE", "category": "Food", "percent": "7"}
        await call("pricing.PutTaxTable", rates=[rate])
        half = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "50", "categories": ["Gifts"]}
        await call("pricing.PutPromotion", promotion_id="p", name="Half", **half)
        header = "Handle,Title,Variant SKU,Variant Price,Product Category"
        for outcome in ("updated", "unchanged"):
            assert await merchant.load(header, f'tea,Tea,tea,10,"{whole}"') == (
                {outcome: 1},
                [],
                [],
            )
            assert {whole, "food"} <= {*(await merchant.read())["tea"].product.categories}
        (missed,) = (await merchant.load(header, f'jam,Jam,jam,4,"{whole}"')).notes
        assert "'Food' names only a part" in missed
        lost, gained = (await merchant.load("sku,category", "tea,gifts", "jam,jars")).notes
        assert lost.startswith("line 2: warning")
        assert "'Food' no longer covers" in lost
        assert "'Half' now covers" in gained
