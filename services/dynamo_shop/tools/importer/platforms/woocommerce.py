"""WooCommerce's export: a `variable` row describes the product, and `variation` rows are sold."""

import html
import re
from dataclasses import replace
from itertools import product
from math import prod

from dynamo_shop.tools.importer.rows import NO_VARIANTS, PARENT_ROW, BadRow, Row
from dynamo_shop.tools.importer.statuses import apply_availability, apply_status

TYPES = ("simple", "variable", "variation", "grouped", "external")
COMBINATIONS_MAX = 250
"""Of one variation; the catalog lists no more variants of a group."""
OVERRIDDEN = "overridden by an earlier variation"
_INHERITED = ("name", "description", "categories", "brand", "featured", "weight")


def read_types(row: Row) -> list[str]:
    return _split(row.read_word("type"))


def list_links(row: Row) -> list[str]:
    """Return the name of the row's parent, and those by which variations may refer to the row."""
    names = [row.cells["group"]] if "group" in row.cells else []
    if "type" in row.cells and "variable" in read_types(row):
        names.append(row.cells.get("sku") or row.cells.get("id", ""))
        names += [f"id:{row.cells['id']}"] if "id" in row.cells else []
    elif not names and "variation" in row.read_word("type"):
        names.append("")  # its parent is one that has neither a SKU nor an id
    return [name.lstrip("'") for name in names]


def resolve_rows(rows: list[Row]) -> list[Row]:
    parents: dict[str, Row] = {}
    for row in rows:
        row.cells = {name: unescape(name, text) for name, text in row.cells.items()}
        _find_obstacle(row)
        if "variable" in read_types(row):
            row.cells["group"] = row.cells.get("sku") or row.cells.get("id", "")
            parents |= {row.cells["group"]: row, f"id:{row.cells.get('id')}": row}
    resolved: list[Row] = []
    taken: set[tuple[str, frozenset[tuple[str, str]]]] = set()
    # Of the variations that match a choice, WooCommerce sells the first by position.
    for row in sorted(rows, key=_read_position):
        if "variable" in read_types(row):
            if len(rows) == 1:
                row.leave_out(NO_VARIANTS, "type")
                resolved.append(row)
            continue
        parent = parents.get(row.cells.get("group", ""))
        row.options = {name: ", ".join(_split(text)) for name, text in row.read_options().items()}
        if parent:
            row.inherit(parent, _INHERITED)
            row.cells["group"] = parent.cells["group"]
            row.attributes = {
                name: ", ".join(_split(text))
                for name, text in parent.read_options().items()
                if text and name not in row.options
            }
        if "virtual" in read_types(row):
            row.cells.pop("weight", None)
        _resolve_stock(row, parent)
        for each in _expand_any(row, parent):
            choice = (each.cells.get("group", ""), frozenset(each.options.items()))
            if parent and each.options and not each.left_out:
                if choice in taken:
                    each.left_out, each.left_out_by = OVERRIDDEN, ("group", PARENT_ROW)
                taken.add(choice)
            resolved.append(each)
    return sorted(resolved, key=lambda row: row.line)


def _split(text: str) -> list[str]:
    values = (each.replace("\\,", ",").strip() for each in re.split(r"(?<!\\),", text))
    return list(filter(None, values))


def _read_position(row: Row) -> int:
    text = row.cells.get("position", "")
    return int(text) if re.fullmatch(r"-?\d{1,9}", text) else 0


def unescape(name: str, text: str) -> str:
    """The exporter guards formulas with an apostrophe, and writes line breaks as `\\n`."""
    text = re.sub(r"^'(?=[-=+@])", "", text)
    if name == "description":
        text = re.sub(r"\\(\\?)n", lambda found: "\\n" if found[1] else "\n", text)
    elif name in ("name", "brand") or name.startswith("option "):
        text = re.sub(r"&#?\w+;", lambda found: html.unescape(found[0]), text)
    return text.replace("\\,", ",") if name == "brand" else text


def _find_obstacle(row: Row) -> None:
    """`Published` is 0 for private, -1 for draft and 2 for pending products."""
    if row.read_word("published") == "2" or row.read_flag("published") is False:
        row.leave_out("unpublished", "published")
    elif row.read_word("visibility") == "hidden":
        row.leave_out("hidden", "visibility")
    elif kinds := sorted({"external", "grouped"}.intersection(read_types(row))):
        row.leave_out(kinds[0], "type")
    elif "type" in row.cells and not {*TYPES, "virtual", "downloadable"} >= {*read_types(row)}:
        problem = f"the shop cannot sell {row.cells['type']!r}; write simple, or remove the row"
        row.problem = BadRow("type", problem)
    apply_status(row)


def _resolve_stock(row: Row, parent: Row | None) -> None:
    """A variation without a count of its own draws on its parent's, if that has one."""
    if row.read_word("stock") in ("", "parent"):
        if parent and "stock" in parent.cells:
            row.cells["stock"], row.stock_pool = parent.cells["stock"], f"line {parent.line}"
        elif row.cells.pop("stock", None):
            row.problem = BadRow("stock", "no parent row has the stock; export the parent too")
    is_backorder = row.read_word("in stock") == "backorder"
    apply_availability(row, "availability", *["in stock"] * (not is_backorder))
    if row.overruled_stock:
        row.stock_pool = ""


def _expand_any(row: Row, parent: Row | None) -> list[Row]:
    """An empty attribute of a variation means any of the parent's values: make a row for each."""
    open_names = [name for name, value in row.options.items() if not value]
    if not open_names or "variation" not in read_types(row):
        row.options = {name: value for name, value in row.options.items() if value}
        return [row]
    offered = parent.read_options() if parent else {}
    choices = [_split(offered.get(name, "")) for name in open_names]
    if not 0 < prod(map(len, choices)) <= COMBINATIONS_MAX:
        field = next(
            key
            for key, text in row.cells.items()
            if text.lower() == open_names[0] and key.startswith("option ")
        )
        problem = f"any {open_names[0]} needs a parent row with 1 to {COMBINATIONS_MAX} choices"
        row.problem = BadRow(field.removesuffix("name") + "value", problem)
        return [row]
    return [
        replace(
            row,
            options=row.options | dict(zip(open_names, values, strict=True)),
            id_suffix=" ".join(values),
            shares_sku=True,
            stock_pool=row.stock_pool or f"line {row.line}",
        )
        for values in product(*choices)
    ]
