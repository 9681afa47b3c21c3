"""Importing an export changes only the cells that were edited."""

import csv
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from random import Random

import openpyxl
import pytest
from shop_catalog import money, product
from shop_imports import Merchant, running_merchant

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
