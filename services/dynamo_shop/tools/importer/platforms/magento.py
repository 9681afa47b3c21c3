"""Magento 2's export: a `configurable` row lists its variants, which are complete products."""

import html
import re

from dynamo_shop.domain.products.categories import join_categories
from dynamo_shop.tools.importer.rows import NO_VARIANTS, PARENT_ROW, Row
from dynamo_shop.tools.importer.statuses import apply_status

_INHERITED = ("description", "categories", "brand")
_UNSUPPORTED = {"bundle": "bundles", "grouped": "grouped", "giftcard": "gift cards"}


def list_links(row: Row) -> list[str]:
    """Return the row's SKU and group, and the SKUs of its variants."""
    variations = filter(None, row.cells.get("variations", "").split("|"))
    skus = [_parse_pairs(each).get("sku", "") for each in variations]
    return [row.cells.get("sku", ""), *filter(None, [row.cells.get("group")]), *skus]


def resolve_rows(rows: list[Row]) -> list[Row]:
    """A row with a store view only overrides the default row of its SKU, and is skipped."""
    defaults = {row.cells.get("sku") for row in rows if "store view" not in row.cells}
    rows = [r for r in rows if "store view" not in r.cells or r.cells.get("sku") not in defaults]
    parents: dict[str, tuple[Row, dict[str, str]]] = {}
    for row in rows:
        _normalize(row)
        for variation in filter(None, row.cells.get("variations", "").split("|")):
            options = _parse_pairs(variation)
            sku = options.pop("sku", "")
            if sku not in parents or parents[sku][0].left_out:
                parents[sku] = (
                    row,
                    {k: v for k, v in options.items() if k not in ("default", "display")},
                )
    resolved = [row for row in rows if not _is_parent(row)]
    if not resolved:
        for row in rows:
            row.leave_out(NO_VARIANTS, "kind")
        return rows
    for row in resolved:
        parent, row.options = parents.get(row.cells.get("sku", ""), (None, {}))
        if parent and (row.left_out == "hidden" or not parent.left_out):
            row.left_out = "" if row.left_out == "hidden" else row.left_out
            row.inherit(parent, _INHERITED)
            row.cells["group"] = parent.cells.get("sku", "")
            if "name" in parent.cells:
                row.cells["name"] = parent.cells["name"]
            if parent.read_word("in stock") == "0":
                row.overrule_stock("0", "in stock", PARENT_ROW)
    return resolved


def split_categories(paths: str) -> str:
    """A path starts with the store's root category, which shoppers never see."""
    root = re.escape(paths.partition("/")[0][:100])
    split = re.split(rf"\||,(?! )|, +(?={root}/)", paths)
    names = [re.split(r"(?<!\\)/", path) for path in split]
    shown = [[name for name in path[1:] or path if name != "Default Category"] for path in names]
    levels = ([html.unescape(name).replace("\\/", "/") for name in path] for path in shown if path)
    return ", ".join(" > ".join(join_categories([name]) for name in path) for path in levels)


def _is_parent(row: Row) -> bool:
    return row.read_word("kind") == "configurable" or "variations" in row.cells


def _normalize(row: Row) -> None:
    if row.read_word("published") == "2" or row.read_flag("published") is False:
        row.leave_out("unpublished", "published")
    elif row.read_word("kind") in _UNSUPPORTED:
        row.leave_out(_UNSUPPORTED[row.read_word("kind")], "kind")
    elif "required=1" in row.cells.get("custom options", ""):
        row.leave_out("with required custom options", "custom options")
    apply_status(row, hidden=("not visible individually", "1"))
    if row.read_flag("manages stock") is False:
        row.overrule_stock(None, "manages stock")
    elif row.read_flag("in stock") is False:
        row.overrule_stock("0", "in stock")
    if paths := row.cells.get("categories"):
        row.cells["categories"] = split_categories(paths)
    extra = _parse_pairs(row.cells.get("more attributes", ""))
    if brand := extra.get("manufacturer") or extra.get("brand"):
        row.cells.setdefault("brand", brand)
    row.attributes = {
        name: value.replace("|", ", ")
        for name in ("color", "size", "material")
        if (value := row.cells.get(name) or extra.get(name))
    }


def _parse_pairs(text: str) -> dict[str, str]:
    """Parse `color=Red,size="1,5 m"`. An unquoted value may have commas too."""
    pairs = re.findall(r'(\w+)=(?:"((?:[^"]|"")*)"|(.*?))(?:,(?=\w+=)|$)', text, re.DOTALL)
    return {name: quoted.replace('""', '"') or plain for name, quoted, plain in pairs}
