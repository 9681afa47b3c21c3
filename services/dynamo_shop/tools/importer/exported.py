"""The cells that an export has for a product.

Cells cannot express everything that the API can store, such as HTML or a series of future prices.
An import therefore changes a part only if its cells differ from these.
"""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, tzinfo

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.domain.json_messages import format_amount
from dynamo_shop.domain.money import DECIMALS, Money, as_message
from dynamo_shop.domain.products.categories import format_categories
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import as_text
from dynamo_shop.tools.importer.prices import read_prices
from dynamo_shop.tools.importer.records import ImportRecord

AMOUNTS = ("price", "sale price", "compare price")
_EXCEL_CELL_CHARS = 32_000
"""Excel cuts a cell soon after this length."""


def render_cells(stored: StoredProduct, record: ImportRecord, zone: tzinfo = UTC) -> dict[str, str]:
    """Return the cells by field, without the stock and the options."""
    product = stored.product
    texts = {
        "sku": record.sku if cells.spell_id(record.sku) == product.product_id else "",
        "name": product.name,
        "group": product.group_id,
        "status": "active",
        "description": product.description,
        "categories": format_categories(product.categories),
        "brand": product.brand,
        "picture": product.picture,
        "weight": str(product.weight_grams or ""),
        "featured": "yes" if product.featured else "no",
    }
    rendered = {field: as_text(text) for field, text in texts.items()}
    for field in ("sku", "name"):
        rendered[field] = rendered[field] or product.product_id
    return rendered | _render_prices(stored, record, zone)


def list_options(product: Product) -> list[tuple[str, str, str]]:
    """Return for each pair of option columns the attribute's key, and the two cells."""
    options = {
        _as_line(key).lower(): (key, _as_line(text))
        for key, text in sorted(product.attributes.items())
    }
    return [
        (key, name, text)
        for name, (key, text) in options.items()
        if name and text not in ("", "Default Title")
    ]


def _render_prices(stored: StoredProduct, record: ImportRecord, zone: tzinfo) -> dict[str, str]:
    prices = read_prices(stored)
    rendered = dict.fromkeys((*AMOUNTS, "sale start", "sale end"), "")
    rendered |= {"currency": prices.current.currency_code, "price": _format_price(prices.current)}
    sale, start, end = prices.find_sale()
    is_compared = record.has_compare_price and not prices.changes
    if sale and sale.nanos and not is_compared:
        rendered |= {"price": _format_price(prices.listed), "sale price": _format_price(sale)}
        rendered |= {
            "sale start": _format_moment(start, zone),
            "sale end": _format_moment(end, zone),
        }
    elif prices.current != prices.listed:
        rendered["compare price"] = _format_price(prices.listed)
    return rendered


def is_unedited(field: str, row: Mapping[str, str], exported: Mapping[str, str]) -> bool:
    """Return whether a row's cell is the exported one, as a spreadsheet may have saved it."""
    text, original = row.get(field, ""), exported[field]
    if field in AMOUNTS:
        is_ambiguous = text[-4:-3] in (".", ",") and text != original
        return not is_ambiguous and _strip_zeros(text.replace(",", ".")) == _strip_zeros(original)
    if field in ("sale start", "sale end"):
        with suppress(ValueError):  # the export may have had another time zone
            return datetime.fromisoformat(text) == datetime.fromisoformat(original)
    return _is_same_text(text, original)


def _is_same_text(cell: str, original: str) -> bool:
    """A spreadsheet may change line breaks, drop tabs, and cut a long text."""
    if cell == original:
        return True
    is_long = len(cell) > _EXCEL_CELL_CHARS
    cell, original = ("\n".join(each.replace("\t", "").splitlines()) for each in (cell, original))
    return original.startswith(cell) if is_long else cell == original


def _as_line(text: str) -> str:
    return " ".join(as_text(text).split())


def _strip_zeros(amount: str) -> str:
    return amount.rstrip("0").removesuffix(".") if "." in amount else amount


def _format_price(price: Money) -> str:
    """Three decimals would look like thousands."""
    text = format_amount(as_message(price))
    return f"{text}0" if text[-4:-3] == "." and DECIMALS.get(price.currency_code) != 3 else text


def _format_moment(moment: datetime | None, zone: tzinfo) -> str:
    if moment is None:
        return ""
    with suppress(OverflowError):  # the last hours of the year 9999
        moment = moment.astimezone(zone)
    return moment.isoformat().replace("+00:00", "Z")
