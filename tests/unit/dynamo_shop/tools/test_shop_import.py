"""Reading product files, and loading them into a shop."""

import gzip
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import hold_in_lists, money, product
from shop.server import FakeTables, running_shop
from typer.testing import CliRunner

from dynamo_protos.shop import catalog_pb2, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import Money
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.tools.importer.cells import parse_id, parse_price, parse_weight
from dynamo_shop.tools.importer.contents import FileContents
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.loading import ProductLoader
from dynamo_shop.tools.importer.options import ReadOptions


def read(folder: Path, content: str | bytes, currency: str | None = None) -> FileContents:
    file = folder / "products.csv"
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return hold_in_lists(read_product_file(file, currency, None))


@pytest.mark.parametrize(
    "content",
    [
        "sku,name,price,currency,stock,weight\nm1,Café Mug,1234.50,eur,7,350 g\n",
        '\ufeffSKU;Title;Price;Qty;Weight (kg)\r\nm1;Café Mug;"1.234,50 €";7;0,35\r\n',
        "Product ID\tProduct Name\tPrice (EUR)\tStock\tGrams\nm1\tCafé Mug\0\t1234.5\t7.0\t350\n",
        gzip.compress(
            "id,name,price_eur,qty,weight_kg\nm1,Café Mug,1234.5,7,.35\n".encode(), mtime=0
        ),
        "Artikelnummer;Name;Preis;Bestand;Grams\nm1;Café Mug;EUR 1234,5;7;350\n",
    ],
)
def test_ordinary_spellings(tmp_path: Path, content: str | bytes) -> None:
    mug = catalog_pb2.Product(
        product_id="m1", name="Café Mug", price=money("1234.5", "EUR"), weight_grams=350
    )
    contents = read(tmp_path, content)
    assert (contents.products, contents.problems) == ([(mug, 7)], [])


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("name,price\n" + "a,1\n" * 101, "split it"),
        ("<rss>" + "<item/>" * 101, "split it"),
        ("<rss>" + "<a>" * 100, "nested too deeply"),
        ("<rss>" + "".join(f"<a{at}/>" for at in range(2000)), "different names"),
        ("<rss><!--" + "a" * (6 << 20), "a tag or a comment"),
    ],
    ids=range(5),
)
def test_a_small_file_with_huge_content_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: str, problem: str
) -> None:
    monkeypatch.setattr("dynamo_shop.tools.importer.limits.ROWS_MAX", 100)
    with pytest.raises(InvalidArgument, match=problem):
        read(tmp_path, gzip.compress(content.encode()))


@pytest.mark.parametrize("number", ["1e999", "1e23", "9" * 100_000], ids=range(3))
def test_a_huge_number_is_a_problem_of_its_line(tmp_path: Path, number: str) -> None:
    for row in (f"a,{number},1,1g", f"a,1,{number},1g", f"a,1,1,{number}g"):
        assert len(read(tmp_path, f"name,price,stock,weight\n{row}", "EUR").problems) == 1
    invoice = f"InvoiceNo,StockCode,Description,Quantity,UnitPrice\n1,2,A,1,{number}"
    assert len(read(tmp_path, invoice).problems) == 1


def test_prices_and_ids() -> None:
    assert parse_price("$5", "CAD", ",") == Money.of("CAD", 5)
    assert parse_price("$5", "EUR", ",") == Money.of("USD", 5)
    assert parse_price("12,- €", "USD", ";") == Money.of("EUR", 12)
    for text in ("1.234", "1,234", "free", "-1", "5 XYZ", "1e99", "NaN"):
        with pytest.raises(ValueError, match=text):
            parse_price(text, "EUR", ";")
    assert parse_weight("1,500", "g", ",") == parse_weight("1,5 kg", "", ";") == 1500
    assert parse_id("AB 12/3") == "AB-12-3"
    assert parse_id("茶") != parse_id("杯")
    assert not parse_id("offer:1").startswith("offer:")


def test_shopify_export(tmp_path: Path) -> None:
    contents = read(
        tmp_path,
        "Handle,Title,Body (HTML),Vendor,Type,Option1 Name,Option1 Value,Variant SKU,"
        "Variant Grams,Variant Inventory Qty,Variant Price,Image Src,Status\n"
        "tee,Shirt,<p>Soft &amp; warm</p><script>x()</script>,Acme,Tops,Size,S,,200,3,9,a.jpg,\n"
        "tee,,,,,,L,T-L,250,-2,11,,\n"
        "tee,,,,,,,,,,,b.jpg,\n"
        "mug,Mug,,,,Title,Default Title,,,1,5,,active\n"
        "old,Old,,,,Title,Default Title,,,1,5,,draft\n",
    )
    shirt: dict[str, Any] = {"description": "Soft & warm", "brand": "Acme", "group_id": "tee"}
    shirt |= {"categories": ["tops"], "picture": "a.jpg"}
    assert contents.products == [
        (
            product("tee-s", "Shirt (S)", "9", attributes={"size": "S"}, weight_grams=200, **shirt),
            3,
        ),
        (product("T-L", "Shirt (L)", "11", attributes={"size": "L"}, weight_grams=250, **shirt), 0),
        (product("mug"), 1),
    ]
    assert not contents.problems


def test_woocommerce_export(tmp_path: Path) -> None:
    contents = read(
        tmp_path,
        "ID,Type,SKU,Name,Published,Stock,Weight (lbs),Sale price,Regular price,Categories,Images,"
        "Parent,Attribute 1 name,Attribute 1 value(s)\n"
        '1,variable,cap,Cap,1,,,,,"Wear > Hats, Sale","/a.jpg, /b.jpg",,Color,"Red, Blue"\n'
        "2,variation,cap-r,Cap - Red,1,4,1,8,10,,,cap,Color,Red\n"
        "3,variation,,Cap - Blue,1,,,,10,,,id:1,Color,Blue\n"
        "4,simple,pin,Pin,-1,1,,,2,,,,,\n",
    )
    cap: dict[str, Any] = {
        "categories": ["wear", "hats", "sale", "(path) wear > hats"],
        "picture": "/a.jpg",
    }
    cap["group_id"] = "cap"
    assert contents.products == [
        (
            product(
                "cap-r",
                "Cap - Red",
                "8",
                attributes={"color": "Red"},
                weight_grams=454,
                regular_price=money("10"),
                **cap,
            ),
            4,
        ),
        (product("3", "Cap - Blue", "10", attributes={"color": "Blue"}, **cap), None),
    ]
    assert not contents.problems


def test_invoice_lines(tmp_path: Path) -> None:
    contents = read(
        tmp_path,
        "InvoiceNo,StockCode,Description,Quantity,UnitPrice\n"
        "1,85123A,KID'S RED MUG ,60,2.55\n2,85123A,KID'S RED MUG ,40,2.55\n"
        "3,85123A,damaged,-5,0\n4,85123A,KID'S RED MUG ,20,5.1\n5,BANK CHARGES,Bank Charges,1,15\n",
    )
    (mug, stock), (fee, fee_stock) = contents.products
    assert (mug.name, mug.price, stock) == ("Kid's Red Mug", money("2.55", "GBP"), 30)
    assert (mug.categories, dict(mug.attributes)) == (["kitchen"], {"color": "red"})
    assert (fee.product_id, fee_stock) == ("BANK-CHARGES", 0)


def test_bad_rows_are_reported_by_line_and_column(tmp_path: Path) -> None:
    text = "SKU,Title,Price,Qty\na,A,1,1\nb,,1,1\nc,C,x,1\nd,D,1,1.5\na,E,1,1\n1.2E+12,F,1,1\n"
    places = [problem.split(":")[0] for problem in read(tmp_path, text).problems]
    assert places == ["line 3, Title", "line 4, Price", "line 5, Qty", "line 6, SKU", "line 7, SKU"]
    arguments = ["import", str(tmp_path / "products.csv"), "--dry-run"]
    assert "nothing was imported" in str(CliRunner().invoke(app, arguments).exception)
    assert CliRunner().invoke(app, [*arguments, "--skip-invalid"]).stdout.count("\n") == 1
    for text in ("", "a,b\n1,2\n", "name,stock\nMug,1\n", "name,price,Price\nMug,1,2\n"):
        with pytest.raises(InvalidArgument, match=r"(?i)price"):
            read(tmp_path, text)


async def test_a_repeated_import_changes_nothing(tmp_path: Path) -> None:
    async def load(text: str, reset: bool = False) -> dict[str, int]:
        loader = ProductLoader(peers, default_stock=None, reset_stock=reset)
        await loader.load(read(tmp_path, text))
        return +loader.counts

    async def count_units() -> int:
        request = inventory_pb2.GetAvailabilityRequest(product_ids=["mug"])
        return int((await inventory.GetAvailability(request)).stocks[0].on_hand)

    text, tables = "name,price,stock,brand\nMug,5,2,Acme\n", FakeTables()
    tables.known.clear()
    async with (
        running_shop(names=["catalog", "inventory"], tables=tables) as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        inventory: Any = inventory_pb2_grpc.InventoryServiceStub(shop.channel)
        assert await load(text) == {"created": 1, "stocked": 1}
        assert await load(text) == {"unchanged": 1}
        lines = [{"product_id": "mug", "quantity": 2}]
        reserve = inventory_pb2.ReserveRequest(reservation_id="r", lines=lines, ttl_ms=600_000)
        await inventory.Reserve(reserve)
        await inventory.Commit(inventory_pb2.CommitRequest(reservation_id="r"))
        assert (await load(text), await count_units()) == ({"unchanged": 1, "kept": 1}, 0)
        assert await load("name,price,stock\nMug,6,4\n", True) == {"updated": 1, "stocked": 1}
        mug = await shop.catalog.GetProduct(catalog_pb2.GetProductRequest(product_id="mug"))
        assert (mug.price, mug.brand, await count_units()) == (money("6"), "Acme", 4)


def test_another_encoding_must_be_declared(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match=r"line 2.*--encoding"):
        read(tmp_path, "name,price\nŁódź,5\n".encode("cp1250"))
    (stocked,) = read_product_file(tmp_path / "products.csv", None, "cp1250").products
    assert stocked.product.name == "Łódź"


@pytest.mark.parametrize(
    ("rows", "ids", "line"),
    [
        ("a,A,30,9\nTotal,,70.00,18", "a", 3),
        ("a,A,30,9\n,Total:,70.00,18\n,,,", "a", 3),
        ("a,A,30,9\nSubtotal,,30,9\nb,B,40,9\nGrand total,,=SUM(C2:C4),", "ab", 5),
        ("a,A,30,9\n,Total,7.0E+01,18\nb,B,40,9", "ab", 3),
        (",,EUR,pcs\na,A,30,9", "a", 2),
    ],
)
def test_a_row_of_totals_is_skipped_only_on_request(
    tmp_path: Path, rows: str, ids: str, line: int
) -> None:
    with pytest.raises(InvalidArgument, match=f"line {line} .*--keep-totals.*--skip-totals"):
        read(tmp_path, f"sku,name,price,stock\n{rows}\n")
    contents = read_product_file(tmp_path / "products.csv", None, None, ReadOptions(totals="skip"))
    assert [each.product.product_id.lower() for each in contents.products] == list(ids)
    assert not contents.problems
    assert f"line {line} " in contents.notes[-1]


def test_a_product_may_be_called_total(tmp_path: Path) -> None:
    assert len(read(tmp_path, "sku,name,price\na,A,30\nt,Total,30\n").products) == 2
    (file := tmp_path / "f").write_text("name,price\nA,30\nTotal,30\n")
    assert len(read_product_file(file, None, None, ReadOptions(totals="keep")).products) == 2


def test_figures_without_a_product_are_invalid(tmp_path: Path) -> None:
    (problem,) = read(tmp_path, 'sku,name,price,stock\na,A,30,9\n,,"$1,070.00",18\n').problems
    assert problem.startswith("line 3")
