"""What the exports of other platforms mean."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from shop.catalog import hold_in_lists
from typer.testing import CliRunner

from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import from_message
from dynamo_shop.tools.importer.contents import FileContents
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.options import ReadOptions

NOW = datetime(2030, 6, 15, 12, tzinfo=UTC)


@pytest.fixture
def read(tmp_path: Path) -> Any:
    def read_lines(*lines: str, **options: Any) -> FileContents:
        (file := tmp_path / "products.csv").write_text("\n".join(lines), encoding="utf-8")
        return hold_in_lists(read_product_file(file, None, None, ReadOptions(now=NOW, **options)))

    return read_lines


def list_stock(contents: FileContents) -> dict[str, int | None]:
    assert not contents.problems
    return {product.product_id: stock for product, stock in contents.products}


def list_prices(contents: FileContents) -> list[str]:
    """Return the only product's price, followed by its changes."""
    assert not contents.problems
    ((product, _),) = contents.products
    changes = contents.price_changes.get(product.product_id, ())
    return [
        f"{from_message('price', product.price).amount:.2f}",
        *(
            f"{datetime.fromtimestamp(at_ms / 1000, UTC):%m-%d %H:%M} {price.amount:.2f}"
            for at_ms, price in changes
        ),
    ]


WOO_SALE = (
    "Type,Name,Regular price,Sale price,Date sale price starts,Date sale price ends\nsimple,A,"
)
MAGENTO_SALE = (
    "product_online,name,price,special_price,special_price_from_date,special_price_to_date,"
    "created_at\n1,A,"
)
PRESTASHOP_SALE = (
    "Name *;Price tax excluded;Tax rules ID;Discount amount;Discount percent;"
    "Discount from (yyyy-mm-dd);Discount to (yyyy-mm-dd)\nA;"
)
FEED_SALE = "title,price,sale_price,sale_price_effective_date\nA,"


@pytest.mark.parametrize(
    ("text", "prices"),
    [
        (WOO_SALE + "20,15,,", ["15.00"]),
        (WOO_SALE + "20,25,,", ["20.00"]),
        (WOO_SALE + "20,15,2030-06-01 0:00:00,", ["15.00"]),
        (WOO_SALE + "20,15,,2030-06-14 23:59:59", ["20.00"]),
        (WOO_SALE + "20,15,,2030-06-15", ["15.00", "06-16 00:00 20.00"]),
        (
            WOO_SALE + "20,15,2030-07-01,2030-07-02",
            ["20.00", "07-01 00:00 15.00", "07-03 00:00 20.00"],
        ),
        (
            MAGENTO_SALE + '14.0000,9.0000,6/1/30,7/1/30,"1/23/29, 4:30 PM"',
            ["9.00", "07-02 00:00 14.00"],
        ),
        (MAGENTO_SALE + '14,9,6/1/30,7/1/30,"23/1/29, 16:30"', ["14.00"]),
        (PRESTASHOP_SALE + "9.99;1;;15;2030-06-01;2030-07-01", ["8.49", "07-01 00:00 9.99"]),
        (PRESTASHOP_SALE + "10;0;2,50;50;0000-00-00;0000-00-00", ["7.50"]),
        (PRESTASHOP_SALE + "10;1;0;0;;", ["10.00"]),
        (
            FEED_SALE + "20.00 EUR,15.00 EUR,2030-06-15T07:00-0800/2030-06-20T00:00+02:00",
            ["20.00", "06-15 15:00 15.00", "06-19 22:00 20.00"],
        ),
    ],
)
def test_sales(read: Any, text: str, prices: list[str]) -> None:
    assert list_prices(read(text, ignored_columns=["Tax rules ID"])) == prices


@pytest.mark.parametrize(
    "start",
    [
        "2030-06-20 02:43:00 PM +00:00",
        "Thu, 20 Jun 2030 14:43:00 GMT",
        "20300620T144300Z",
        "2030-06-20 16:43 GMT+2",
        "2030-06-20 09:43 UTC-05:00",
        "Thu Jun 20 2030 16:43:00 GMT+0200 (Central European Summer Time)",
        "2030-06-20 16:43:00 +0200 CEST",
        "1908196980",
        "20-JUN-2030 11:43 PM",
    ],
)
def test_a_sale_time_is_shifted_once(read: Any, start: str) -> None:
    contents = read(WOO_SALE + f'20,15,"{start}",', shop_time_zone=ZoneInfo("Asia/Tokyo"))
    assert list_prices(contents) == ["20.00", "06-20 14:43 15.00"]
    assert contents.has_local_dates == ("JUN" in start)


def test_sale_dates_are_in_the_given_time_zone(read: Any) -> None:
    contents = read(WOO_SALE + "20,15,,2030-06-15", timezone=ZoneInfo("Asia/Tokyo"))
    assert list_prices(contents) == ["15.00", "06-15 15:00 20.00"]


@pytest.mark.parametrize(
    ("text", "column"),
    [
        (WOO_SALE + "20,15,soon,", "Date sale price starts"),
        (WOO_SALE + "20,15,2030-07-01 14:43 CST,", "Date sale price starts"),
        (WOO_SALE + "20,15,2030-07-01 2:43 PM CET+1,", "Date sale price starts"),
        (WOO_SALE + "0.004,,,", "Regular price"),
        (WOO_SALE + "0.014,,,", "Regular price"),
        (WOO_SALE + "20,0.004,2030-07-01,", "Regular price"),
        (PRESTASHOP_SALE + "0.01;1;;60;;", "Discount percent"),
        (WOO_SALE + "20,15,2030-09-01,2030-08-01", "Date sale price ends"),
        (WOO_SALE + ",15,,2030-08-01", "Regular price"),
        (MAGENTO_SALE + "14,9,6/1/30,7/1/30,", "special_price_from_date"),
        (PRESTASHOP_SALE + "10;1;2;;;", "Discount amount"),
        (PRESTASHOP_SALE + "10;1;;120;;", "Discount percent"),
        (FEED_SALE + "20 EUR,15 GBP,", "sale_price"),
        (FEED_SALE + "20,0,", "sale_price"),
        (FEED_SALE + "20,25,", "sale_price"),
        (FEED_SALE + "20,15,2030-06-01", "sale_price_effective_date"),
        ("name,price,unit price\nA,,0.12", "price"),
        ("name,price,grams\nA,1,1.200", "grams"),
        ("title,price,availability\nA,1,maybe", "availability"),
        ("Type,Name,Regular price,Stock,Parent\nvariation,A,1,parent,gone", "Stock"),
    ],
)
def test_ambiguous_cells_are_named(read: Any, text: str, column: str) -> None:
    contents = read(text)
    assert [problem.split(":")[0] for problem in contents.problems] == [f"line 2, {column}"]
    assert not contents.products
    assert not contents.withdrawn


def test_woocommerce_variations(read: Any) -> None:
    contents = read(
        "ID,Type,SKU,Name,Published,Description,In stock?,Stock,Weight (kg),Regular price,"
        "Categories,Parent,Attribute 1 name,Attribute 1 value(s),Attribute 2 name,"
        "Attribute 2 value(s)",
        r"1,variable,ROPE,Rope,1,'- Hemp\nStrong,1,7,2,,Nets &amp; Ropes,,"
        r'Length,"1\,5 m, 3 m, 9 m",Color,"Red, Blue"',
        r'2,variation,R1,Rope,1,,1,parent,,5,,ROPE,Length,"1\,5 m",Color,',
        "3,variation,R3,Rope,1,,backorder,,4,8,,ROPE,Length,3 m,Color,Red",
        "4,variation,R9,Rope - 9 m,1,,1,5,,9,,ROPE,Length,9 m,Color,",
        "5,variation,R9B,Rope,1,,1,5,,99,,ROPE,Length,9 m,Color,Blue",
    )
    assert list_stock(contents) == {"R1-red": 3, "R1-blue": 2, "R3": 2, "R9-red": 3, "R9-blue": 2}
    first, _, third, *_ = (product for product, _ in contents.products)
    assert (first.name, first.description) == ("Rope (1,5 m, Red)", "- Hemp\nStrong")
    assert contents.products[3][0].name == "Rope (9 m, Red)"
    assert (first.categories, first.group_id) == (["nets & ropes"], "ROPE")
    assert (first.weight_grams, third.weight_grams) == (2000, 4000)
    assert contents.withdrawn == ["R1", "R9", "R9B"]


def test_woocommerce_visibility(read: Any) -> None:
    contents = read(
        "Type,SKU,Name,Published,Visibility in catalog,In stock?,Regular price,Parent",
        "variable,P,Private,0,visible,1,,",
        "variation,P1,Private,1,visible,1,5,P",
        "simple,WAIT,Pending,2.0,visible,1,5,",
        "simple,HID,Hidden,1,hidden,1,5,",
        "external,EXT,Elsewhere,1,visible,1,5,",
        "simple,OUT,Sold out,1.0,search,0.0,5,",
        '"simple, virtual",ANY,Untracked,1,visible,1,5,',
    )
    assert list_stock(contents) == {"OUT": 0, "ANY": None}
    assert contents.withdrawn == ["P1", "WAIT", "HID", "EXT"]
    assert {"lines 3, 4: left out (unpublished)", "line 5: left out (hidden)"} < {*contents.notes}


def test_shopify(read: Any) -> None:
    contents = read(
        "URL handle,Title,Option1 name,Option1 value,SKU,Inventory tracker,Inventory quantity,"
        "Price,Weight value (grams),Weight unit for display,Product image URL,Image position,"
        "Variant image URL,Gift card,Status",
        "boot,Boot,Size,40,B,shopify,3,50,900,kg,https://x.test/side.jpg,2,,false,active",
        "boot,,,41,B,shopify,4,55,950,kg,https://x.test/sole.jpg,3,https://x.test/41.jpg,,",
        "boot,,,,,,,,,,https://x.test/front.jpg,1,,,",
        "map,Map,Title,Default Title,M,,0,9,,,,,,false,active",
        "map-copy,Map,Title,Default Title,M,,0,1,,,,,,false,draft",
        "card,Card,Value,10,C,,,10,,,,,,true,active",
    )
    assert list_stock(contents) == {"B-boot-40": 3, "B-boot-41": 4, "M": None}
    assert [(each.picture, each.weight_grams) for each, _ in contents.products[:2]] == [
        ("https://x.test/front.jpg", 900),
        ("https://x.test/41.jpg", 950),
    ]
    assert {"B", "C"} < {*contents.withdrawn}
    assert "M" not in contents.withdrawn


MAGENTO = (
    "sku,store_view_code,product_type,categories,name,weight,product_online,visibility,price,qty,"
    "is_in_stock,manage_stock,base_image,additional_attributes,configurable_variations",
    "T-S,,simple,,Tee-S,0.5,1,Not Visible Individually,20.0000,4.0000,1,1,,color=Red,",
    "T-L,,simple,,Tee-L,0.5,1,Not Visible Individually,22,9,0,1,,,",
    "T-X,,simple,,Tee-X,0.5,2,Not Visible Individually,22,9,1,1,,,",
    r'T,,configurable,"Default Category/Men/Tops,Default Category/In\/Out",Tee,,1,"Catalog, Search"'
    ',,0,1,1,/t/e/tee.jpg,manufacturer=Acme,"sku=T-S,size=S,M|sku=T-L,size=L|sku=T-X,size=X"',
    "T-S,french,simple,,Maillot,,,,18,,,,,,",
    "PART,,simple,,Part,1,1,Not Visible Individually,2,9,1,1,,,",
    "KIT,,bundle,,Kit,1,1,Catalog,,0,1,1,,,",
    "FILM,,virtual,,Film,,1,Catalog,3,0,0,0,,,",
)


def test_magento(read: Any) -> None:
    contents = read(*MAGENTO, weight_unit="lb", image_base="https://x.test/media/")
    assert list_stock(contents) == {"T-S": 4, "T-L": 0, "FILM": None}
    assert contents.withdrawn == ["T-X", "PART", "KIT"]
    tee = contents.products[0].product
    assert (tee.name, tee.group_id, tee.brand, tee.price.units) == ("Tee (S,M)", "T", "Acme", 20)
    assert (tee.categories, tee.weight_grams) == (
        ["men", "tops", "in/out", "(path) men > tops"],
        227,
    )
    assert dict(tee.attributes) == {"color": "Red", "size": "S,M"}
    assert tee.picture == "https://x.test/media/t/e/tee.jpg"


def test_weights_without_a_unit_are_not_guessed(read: Any) -> None:
    assert "--weight-unit" in read(*MAGENTO).problems[0]
    contents = read(*MAGENTO, ignored_columns=["weight"])
    assert "weight_grams" not in contents.fields
    assert not contents.problems
    assert "--weight-unit" in read("name,price,weight", "A,1,2").problems[0]


def test_prestashop(read: Any) -> None:
    contents = read(
        "Product ID;Active (0/1);Name *;Categories (x,y,z...);Price tax excluded;Unit price;"
        "Visibility;Image URLs (x,y,z...);Feature(Name:Value:Position)",
        "1;1;Tea;Food,Drinks;4.500000;0.05;both;https://x.test/w_9,h_9/a.jpg,https://x.test/b.jpg;"
        "Origin:Assam:1",
        "2;0;Off;;1;;both;;",
        "3;1;Unseen;;1;;none;;",
    )
    assert (list_prices(contents), contents.withdrawn) == (["4.50"], ["2", "3"])
    tea = contents.products[0].product
    assert (tea.name, tea.categories, dict(tea.attributes)) == (
        "Tea",
        ["food", "drinks"],
        {"origin": "Assam"},
    )
    assert tea.picture == "https://x.test/w_9,h_9/a.jpg"


def test_prices_with_and_without_tax_need_a_choice(read: Any) -> None:
    text = "Product ID;Name;Price (tax excl.);Price (tax incl.);Status\n1;Tea;10;12;1"
    with pytest.raises(InvalidArgument, match="--tax"):
        read(text)
    assert list_prices(read(text, tax="included")) == ["12.00"]
    assert list_prices(read(text, tax="excluded")) == ["10.00"]


def test_feed(read: Any) -> None:
    contents = read(
        "id\ttitle\tprice\tavailability\titem_group_id\tsize\tshipping_weight",
        "a\tHat\t9.00 EUR\tin stock\that\tS\t0.2 kg",
        "b\tHat\t9.00 EUR\tout_of_stock\that\tL\t8 oz",
        "c\tCap\t9.00 EUR\tpreorder\t\t\t",
    )
    assert list_stock(contents) == {"a": None, "b": 0, "c": 0}
    described = [(each.name, each.weight_grams) for each, _ in contents.products]
    assert described == [("Hat (S)", 200), ("Hat (L)", 227), ("Cap", 0)]


def test_the_dry_run_shows_scheduled_prices(tmp_path: Path) -> None:
    (file := tmp_path / "sale.csv").write_text(WOO_SALE + "20,15,,2099-12-31")
    arguments = ["import", str(file), "--dry-run", "--timezone"]
    printed = json.loads(CliRunner().invoke(app, [*arguments, "Europe/Paris"]).stdout)
    (change,) = printed["scheduled_prices"]
    assert (printed["price"]["amount"], change["price"]["amount"]) == ("15.00", "20.00")
    assert change["at_ms"] == datetime(2099, 12, 31, 23, tzinfo=UTC).timestamp() * 1000
    assert CliRunner().invoke(app, [*arguments, "Mars/Base"]).exit_code == 2


def test_xml_feed(read: Any) -> None:
    lines = [
        '<?xml version="1.0"?><rss xmlns:g="http://base.google.com/ns/1.0"><channel>',
        "<title>Shop</title><item><g:id>a</g:id><title><![CDATA[Salt & pepper]]></title>",
        "<g:shipping><g:price>4.00 EUR</g:price></g:shipping><g:price>9.00 EUR</g:price>",
        "<g:image_link>1.jpg</g:image_link><g:additional_image_link>2.jpg</g:additional_image_link>",
        "<g:additional_image_link>3.jpg</g:additional_image_link></item>",
        "</channel></rss>",
    ]
    contents = read(*lines)
    assert (list_prices(contents), contents.products[0].product.name) == (["9.00"], "Salt & pepper")
    assert contents.galleries == {"a": ["1.jpg", "2.jpg", "3.jpg"]}
    unpriced = read(*lines[:-1], "<item><title>B</title></item>", lines[-1])
    assert unpriced.problems[0].startswith("line 6, price")
    for bad in (lines[:-1], ['<?xml version="1.0"?><!DOCTYPE rss [<!ENTITY a "b">]><rss/>']):
        with pytest.raises(InvalidArgument, match=r"XML|entity"):
            read(*bad)


def test_woocommerce_rows_may_lack_the_columns_that_later_pages_added(read: Any) -> None:
    header = "Type,SKU,Name,Description,Stock,Regular price,Attribute 1 name,Attribute 1 value(s)"
    late = "simple,T,Towel,,2,7,Material,Linen"
    contents = read(header, 'simple,M,Mug,"Two\nlines",3,9.50', late, "simple,C,Cup,,1,4")
    assert list_stock(contents) == {"M": 3, "T": 2, "C": 1}
    with pytest.raises(InvalidArgument, match="5 fields"):
        read(header, "simple,M,Mug,,3", late)
