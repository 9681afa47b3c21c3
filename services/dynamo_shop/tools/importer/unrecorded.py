"""Warnings for cells that a missing column may have overruled, where no import record can tell.

A cell gets one only if it changes the shop in a way that such a column would have prevented.
"""

from dynamo.toolkit.inputs.tables import fold_name
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.tools.importer.columns import Columns, name_column
from dynamo_shop.tools.importer.contents import FileContents

_REMEDY = "add that column, or import the complete file"
SALE_WARNING = (
    "warning: this may restart a sale that has ended, because the product has no import record "
    f"and the file has no column `date sale price ends`; {_REMEDY}"
)
_STATUSES = {
    "shopify": ("status", "published", "gift card"),
    "woocommerce": ("published", "visibility", "type"),
    "magento": ("published", "visibility", "kind"),
    "prestashop": ("published", "visibility", "orderable"),
}
"""The fields of each platform's export that can leave a product out."""
_STOCK_STATUSES = {
    "shopify": ("tracker",),
    "magento": ("in stock", "manages stock"),
    "prestashop": (),
}
_FALLBACKS = {
    "description": ("short description", "summary"),
    "categories": ("type", "google product category"),
    "picture": ("additional image link", "additional images"),
}
"""The columns that exports have beside a part's main column."""


def is_whole_row(contents: FileContents, parsed: Product, result: Product) -> bool:
    """No file says that it is complete, but an extract rarely keeps all of these columns."""
    parts = {part for part in ("description", "categories") if getattr(result, part)}
    return bool(parsed.name) and parsed.HasField("price") and parts <= {*contents.fields}


def describe_draft_risk(columns: Columns) -> str:
    """Return the warning for a new product, or nothing if the file can say that it is not sold."""
    usual = ("published",) if "published" in columns.titles else ("status",)
    is_product_list = columns.platform == "prestashop" and "status" in columns.titles
    needed = usual if is_product_list else _STATUSES.get(columns.platform, usual)
    return (missing := _name_missing(columns, needed)) and (
        "warning: this may publish a draft or another product that was left out, because the "
        f"catalog has no import records and the file has no column `{missing}`; {_REMEDY}"
    )


def describe_count_risk(columns: Columns) -> str:
    """Return the warning for a product's first units, or nothing if the file has a stock status."""
    if columns.is_export:
        return ""
    usual = ("availability",) if "availability" in columns.titles else ("in stock",)
    return (missing := _name_missing(columns, _STOCK_STATUSES.get(columns.platform, usual))) and (
        "warning: this may stock a product that was marked as out of stock or untracked, because "
        f"it has no import record and the file has no column `{missing}`; "
        f"{_REMEDY}, and pass --reset-stock"
    )


def list_fallback_risks(columns: Columns, old: Product, new: Product) -> list[str]:
    """Return a warning for each stored part that the file replaces from a weaker column."""
    return [
        f"warning: {title} may replace a better value, because the product has no import record "
        f"and the file has no column `{part}`; {_REMEDY}"
        for part, names in _FALLBACKS.items()
        if getattr(old, part) and getattr(old, part) != getattr(new, part)
        for title in columns.ranked[part][:1]
        if fold_name(title).removeprefix("g:") in map(fold_name, names)
    ]


def _name_missing(columns: Columns, fields: tuple[str, ...]) -> str:
    return next((name_column(each) for each in fields if each not in columns.titles), "")
