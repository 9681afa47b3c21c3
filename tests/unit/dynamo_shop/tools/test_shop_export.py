"""Importing an export changes only the cells that were edited."""

import csv
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from random import Random

import openpyxl
import pytest
from shop.catalog import money, product
from shop.imports import Merchant, running_merchant

from dynamo_shop.tools.importer.loading import ProductLoader

pytestmark = pytest.mark.slow

TEXTS = (
    *("=1+1", "-5", "@home", "'=A1", "'47", "'90s", "007", "1/2", "3-4", "MAR1", "TRUE", "1E5"),
    *("a  b ", "<b>x</b> &amp; y", 'a;=b,"c"', "one\r\ntwo", "A > B|C\\", "茶杯", "\x1b[1mx"),
)
IDS = ("00417", "417", "1E5", "1.10", "3-4", "-x", "a:b", "a-b", "+1", "1234567890123456789", "--")
SHIRTS = (
    "sku,name,price,stock,group id,size,description,sale price,date sale price ends",
    "1,Shirt,30,4,shirt,S,Linen,25,2030-06-30",
    "2,,30,5,shirt,M,,,",
    "3,,30,6,shirt,L,Roomy,,",
)


@pytest.fixture
async def merchant(tmp_path: Path) -> AsyncIterator[Merchant]:
    async with running_merchant(tmp_path) as merchant:
        yield merchant


def open_sheet(file: Path) -> list[dict[str, str]]:
    with file.open(encoding="utf-8-sig", newline="") as stream:
        return list(csv.DictReader(stream))


def save_sheet(file: Path, rows: list[dict[str, str]]) -> None:
    """Save as a spreadsheet with decimal commas does, which rewrites whatever is a number."""
    with file.open("w", encoding="utf-8", newline="") as stream:
        writer = csv.DictWriter(stream, rows[0], delimiter=";")
        writer.writeheader()
        for row in rows:
            for title, text in row.items():
                assert not text.startswith(tuple("=+-@"))
                assert text not in ("1/2", "3-4", "MAR1", "TRUE")
                with suppress(ValueError):
                    row[title] = f"{float(text):G}".replace(".", ",")
            writer.writerow(row)


@pytest.mark.parametrize("seed", range(4))
async def test_whatever_the_api_stored_stays(merchant: Merchant, seed: int) -> None:
    rng, prices = Random(seed), ("0", "1.234", "9.90", "1200")
    products = [
        product(
            id,
            rng.choice(TEXTS),
            rng.choice(prices),
            **{
                part: rng.choice(["", *rng.sample(TEXTS, 2)])
                for part in ("description", "brand", "picture")
            },
            categories=rng.sample(TEXTS, rng.randrange(3)),
            attributes={name: rng.choice(TEXTS) for name in rng.sample(TEXTS, rng.randrange(3))},
            group_id=rng.choice(["", "007", "g:1"]),
            featured=rng.random() < 0.5,
            weight_grams=rng.choice([0, 1500]),
            regular_price=rng.choice([None, money("10")]),
        )
        for id in IDS
    ]
    scheduled = [
        {
            "product_id": id,
            "at_ms": merchant.office.now_ms + step * 7_654_321,
            "price": money(price),
        }
        for id in IDS
        for step, price in enumerate(rng.sample(prices, rng.randrange(4)), 1)
    ]
    call = merchant.office.call
    await call("catalog.BatchPutProducts", products=products, scheduled_prices=scheduled)
    await call("inventory.BatchSetStock", units={id: rng.randrange(3) for id in IDS})
    before, file, workbook = (
        await merchant.read(),
        await merchant.export(),
        await merchant.export(".xlsx"),
    )
    save_sheet(saved := file.with_stem("saved"), rng.sample(open_sheet(file), len(IDS)))
    for each in (file, saved, workbook):
        result = await merchant.load_file(each, reset=True)
        assert await merchant.read() == before
        assert result == ({"unchanged": len(IDS)}, [], [])
    sheet = openpyxl.load_workbook(workbook).worksheets[0]
    assert {cell.data_type for row in sheet for cell in row} == {"s", "n"}


@pytest.mark.parametrize("order", [(0, 1, 2), (1, 0, 2), (2, 1, 0), (1, 2, 0)])
async def test_edits_apply_in_any_order_of_rows(merchant: Merchant, order: tuple[int, ...]) -> None:
    await merchant.load(*SHIRTS)
    rows = open_sheet(file := await merchant.export())
    assert [row["description"] for row in rows] == ["Linen", "", "Roomy"]
    rows[0] |= {"description": "Hemp", "price": "32"}
    rows[2] |= {"option 1 value": "XL", "stock": "9"}
    save_sheet(file, [rows[at] for at in order])
    assert not (await merchant.load_file(file, reset=True)).problems
    assert {
        id: (each.product.name, each.product.description, each.prices, each.units)
        for id, each in (await merchant.read()).items()
    } == {
        "1": ("Shirt (S)", "Hemp", ["25.00", "07-01 32.00"], 4),
        "2": ("Shirt (M)", "Hemp", ["30.00"], 5),
        "3": ("Shirt (XL)", "Roomy", ["30.00"], 9),
    }


async def test_an_export_fills_an_empty_shop(merchant: Merchant, tmp_path: Path) -> None:
    await merchant.load(*SHIRTS, "PIPE 1/2,Pipe,4,1,,,,,", "PIPE 1-2,Adapter,5,2,,,,,")
    async with running_merchant(tmp_path) as other:
        await other.load_file(await merchant.export())
        assert await other.read() == await merchant.read()


LATER_EDITS = {
    "price": "40",
    "sale price": "28",
    "date sale price ends": "2030-06-20",
    "name": "Blouse",
    "description": "Silk",
    "categories": "food",
    "brand": "Acme",
    "picture": "https://example.com/new.png",
    "weight grams": "250",
    "featured": "yes",
    "size": "XS",
    "group id": "tops",
    "status": "discontinued",
}


def edit_first_row(file: Path, cells: dict[str, str]) -> Path:
    """Return an edited copy of an export."""
    first, *others = open_sheet(file)
    save_sheet(copy := file.with_stem("edited"), [first | cells, *others])
    return copy


@pytest.mark.parametrize("title", LATER_EDITS)
async def test_an_old_export_keeps_a_later_edit(merchant: Merchant, title: str) -> None:
    await merchant.load(*SHIRTS)
    await merchant.load("sku,category,brand,picture,grams", "1,wear,Own,https://example.com/a,90")
    file, workbook = await merchant.export(), await merchant.export(".xlsx")
    before = await merchant.read()
    row = {"sku": "1", "group id": "shirt", "size": "S", title: LATER_EDITS[title]}
    await merchant.load(",".join(row), ",".join(row.values()))
    assert (after := await merchant.read()) != before
    for each in (file, workbook, edit_first_row(file, {})):
        result = await merchant.load_file(each, reset=True)
        assert await merchant.read() == after
        assert not result.problems
        assert "since the export" in result.notes[0]


async def test_edits_of_different_parts_merge(merchant: Merchant) -> None:
    await merchant.load("sku,name,price", "mug,Mug,5")
    file = await merchant.export()
    await merchant.load("sku,price", "mug,8")
    await merchant.load_file(edit_first_row(file, {"name": "Cup"}))
    mug = (await merchant.read())["mug"]
    assert (mug.product.name, mug.prices) == ("Cup", ["8.00"])


@pytest.mark.parametrize("title", ["price", "stock"])
@pytest.mark.parametrize(
    ("history", "expected", "is_refused"),
    [
        ("file=6 file=6", 6, False),
        ("file=6 file=7", 6, True),
        ("file=6 export file=7", 7, False),
        ("file=6 forced=7", 7, False),
        ("file=6 file=5", 6, False),
        ("file=6 forced=7 file=6", 7, False),
        ("shop=8 file=6", 8, True),
        ("shop=8 file=8", 8, False),
        ("shop=8 forced=6", 6, False),
        ("file=6 shop=8 file=6", 8, False),
        ("file=6 shop=8 file=7", 8, True),
        ("file=6 shop=5 file=6", 5, False),
        ("file=6 shop=5 export file=6", 6, False),
    ],
)
async def test_edits_of_one_part(
    merchant: Merchant, title: str, history: str, expected: int, is_refused: bool
) -> None:
    await merchant.load("sku,name,price,stock", "mug,Mug,5,5")
    file = await merchant.export()
    for where, _, value in (step.partition("=") for step in history.split()):
        if where == "export":
            file = await merchant.export()
        elif where == "shop":
            await merchant.load(f"sku,{title}", f"mug,{value}", reset=True)
        else:
            cells = {title: value} | ({"exported version": ""} if where == "forced" else {})
            result = await merchant.load_file(edit_first_row(file, cells), reset=True)
    mug = (await merchant.read())["mug"]
    assert (mug.units if title == "stock" else float(mug.prices[0])) == expected
    assert bool(result.problems) == is_refused
    assert bool(result.problems or result.notes) == (int(value) != expected)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"price": "40"}, {"price": "35"}),
        ({"price": "40"}, {"sale price": "20"}),
        ({"sale price": "20"}, {"price": "40"}),
        ({"stock": "0"}, {"stock": "9"}),
        ({"description": "Silk"}, {"description": "Hemp"}),
        ({"option 1 value": "XS"}, {"option 1 value": "XL"}),
    ],
    ids=str,
)
async def test_a_second_copy_keeps_the_edits_of_the_first(
    merchant: Merchant, first: dict[str, str], second: dict[str, str]
) -> None:
    await merchant.load(*SHIRTS)
    before, file = await merchant.read(), await merchant.export()
    await merchant.load_file(edit_first_row(file, first), reset=True)
    after = await merchant.read()
    assert after != before
    for cells in (first, {}, second, first):
        result = await merchant.load_file(edit_first_row(file, cells), reset=True)
        assert await merchant.read() == after
        assert ["export again" in each for each in result.problems] == [True] * (cells == second)
    await merchant.load_file(edit_first_row(file, {"featured": "yes"}), reset=True)
    after["1"].product.featured = True
    assert await merchant.read() == after


async def test_a_variant_does_not_inherit_an_outdated_cell(merchant: Merchant) -> None:
    await merchant.load(*SHIRTS)
    before = await merchant.read()
    await merchant.load("sku,categories", "1,food")
    file = await merchant.export()
    products = [before["1"].product]
    await merchant.office.call("catalog.BatchPutProducts", products=products, only=["categories"])
    await merchant.load_file(file)
    assert await merchant.read() == before


async def test_a_copied_row_makes_a_product_that_another_copy_keeps(merchant: Merchant) -> None:
    await merchant.load("sku,name,price", "mug,Mug,5")
    file = await merchant.export()
    for price in ("6", "6", "7"):
        result = await merchant.load_file(
            edit_first_row(file, {"sku": "pot", "name": "Pot", "price": price})
        )
        assert (await merchant.read())["pot"].prices == ["6.00"]
        assert bool(result.problems) == (price == "7")


async def test_an_interrupted_edit_can_be_repeated(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupt(*_: object) -> None:
        raise InterruptedError

    await merchant.load("sku,name,price", "mug,Mug,5")
    file = edit_first_row(await merchant.export(), {"price": "6"})
    with monkeypatch.context() as patch:
        patch.setattr(ProductLoader, "_put_products", interrupt)
        with pytest.raises(InterruptedError):
            await merchant.load_file(file)
    await merchant.load_file(file)
    assert (await merchant.read())["mug"].prices == ["6.00"]


async def test_a_damaged_version_is_refused(merchant: Merchant) -> None:
    await merchant.load("sku,name,price", "mug,Mug,5")
    file = edit_first_row(await merchant.export(), {"exported version": "v12"})
    (problem,) = (await merchant.load_file(file)).problems
    assert problem.startswith("line 2, exported version")
