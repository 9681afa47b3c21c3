"""An import says when it changes what customers pay, and reads dates in the shop's time zone."""

from pathlib import Path
from zoneinfo import ZoneInfo

from shop.imports import Merchant, running_merchant

from dynamo_shop.tools.importer.notes import SHOWN_DETAILS, LineNotes
from dynamo_shop.tools.importer.price_notes import FREE_WARNING


def list_line_notes(merchant: Merchant) -> list[str]:
    return [each for each in merchant.printed_notes if each.startswith("line")]


async def test_changes_of_what_customers_pay_are_noted(tmp_path: Path) -> None:
    async with running_merchant(tmp_path) as merchant:
        rows = [f"{id},{id},5,1" for id in "abcd"]
        await merchant.load("sku,name,price,weight (kg)", *rows)
        assert not list_line_notes(merchant)
        await merchant.load("sku,price,weight (kg)", "a,6,1", "b,4,1", "c,5,2", "d,5,1")
        assert list_line_notes(merchant) == [
            "line 2: the price rises: 'a' from 5.00 USD to 6.00 USD",
            "line 3: the price falls: 'b' from 5.00 USD to 4.00 USD",
            "line 4: the weight changes, which can change the cost of shipping: "
            "'c' from 1,000 g to 2,000 g",
        ]
        await merchant.load("sku,sale price,date sale price starts", "d,3,2031-01-31")
        assert list_line_notes(merchant) == [
            "line 2: the scheduled prices change: "
            "'d' from none to (3.00 USD at 2031-01-31 00:00 UTC)"
        ]


async def test_a_price_is_charged_as_written_or_nearly(tmp_path: Path) -> None:
    async with running_merchant(tmp_path) as merchant:
        await merchant.load("sku,name,price", "a,A,8.333333")
        assert list_line_notes(merchant) == [
            "line 2: checkout rounds the price: 'a' from 8.333333 USD to 8.33 USD"
        ]
        (problem,) = (await merchant.load("sku,sale price", "a,0.004")).problems
        assert "0.004 USD would be charged as 0.00 USD" in problem
        assert (await merchant.read())["a"].prices == ["8.33"]


def test_notes_with_details_are_bounded() -> None:
    notes = LineNotes()
    for line in range(SHOWN_DETAILS + 5):
        notes.add("the price rises", line, "its SKU")
    assert notes.render()[SHOWN_DETAILS:] == ["5 more lines: the price rises"]


async def test_goods_for_nothing_get_a_warning(tmp_path: Path) -> None:
    async with running_merchant(tmp_path) as merchant:
        await merchant.load("sku,name,price", "a,A,0.00", "b,B,5")
        assert f"line 2: {FREE_WARNING}: 'a' at 0.00 USD" in merchant.printed_notes
        await merchant.load("sku,price", "b,0")
        assert f"line 2: {FREE_WARNING}: 'b' at 0.00 USD" in merchant.printed_notes
        await merchant.load("sku,status", "a,draft")
        assert (await merchant.load("sku,status", "a,active")).notes == [
            f"line 2: {FREE_WARNING}: 'a' at 0.00 USD"
        ]


async def test_a_move_out_of_a_promotions_path_is_noted(tmp_path: Path) -> None:
    async with running_merchant(tmp_path, "pricing") as merchant:
        fields = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "5", "categories": ["Men > Sale"]}
        await merchant.office.call("pricing.PutPromotion", promotion_id="p", **fields)
        await merchant.load("sku,name,price,category", "a,A,5,Men > Sale")
        result = await merchant.load("sku,category", 'a,"Men > Watches, Women > Sale"')
        assert result.notes == ["line 2: warning: the promotion 'p' no longer covers the product"]
        assert (await merchant.load_file(await merchant.export())).counts["unchanged"] == 1


async def test_a_single_path_is_exported_as_a_path(tmp_path: Path) -> None:
    async with running_merchant(tmp_path) as merchant:
        await merchant.load("sku,name,price,category", 'a,A,5,"Men, Tops"')
        assert (await merchant.load("sku,category", "a,Men > Tops")).counts == {"updated": 1}
        file = await merchant.export()
        assert '"men > tops"' in file.read_text()
        assert (await merchant.load_file(file)).counts["unchanged"] == 1


async def test_sale_dates_are_in_the_shops_time_zone(tmp_path: Path) -> None:
    tokyo = ZoneInfo("Asia/Tokyo")
    async with running_merchant(tmp_path) as merchant:
        header = "sku,name,price,sale price,date sale price starts"
        await merchant.load(header, "a,A,5,3,2031-01-31", shop_time_zone=tokyo)
        assert (await merchant.read())["a"].prices == ["5.00", "01-30 3.00"]  # in UTC
        file = await merchant.export(zone=tokyo)
        assert "2031-01-31T00:00:00+09:00" in file.read_text()
        assert (await merchant.load_file(file)).counts["unchanged"] == 1
