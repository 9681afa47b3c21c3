"""Hand-made sheets, and product feeds in the format of Google Merchant Center and Meta."""

import re

from dynamo_shop.tools.importer.rows import BadRow, Row

_INHERITED = re.compile(
    r"name|description|categories|type|brand|published|status|featured|option \d+ name"
)
_UNPUBLISHED = ("draft", "archived", "inactive", "disabled", "private", "staging", "0", "false")
_AVAILABLE = ("instock", "limitedavailability", "availablefororder", "onlineonly")
_UNAVAILABLE = ("outofstock", "soldout", "preorder", "backorder", "discontinued")


def resolve_rows(rows: list[Row]) -> list[Row]:
    """A variant's empty cells come from the first row of its group."""
    firsts: dict[str, Row] = {}
    resolved = []
    for row in rows:
        first = firsts.setdefault(row.cells["group"], row) if "group" in row.cells else row
        if first is not row and row.cells.keys() <= {"group", "picture", "picture position"}:
            first.pictures += row.pictures
            continue
        if first is not row:
            inherited = {k: text for k, text in first.cells.items() if _INHERITED.fullmatch(k)}
            row.cells = inherited | row.cells
        if row.read_word("status") in _UNPUBLISHED or row.read_flag("published") is False:
            row.left_out = "unpublished"
        elif row.read_word("visibility") == "hidden":
            row.left_out = "hidden"
        if "type" in row.cells:
            row.cells.setdefault("categories", row.cells["type"])
        row.options = {
            key: row.cells[key] for key in ("color", "size", "material") if key in row.cells
        }
        row.options |= {
            name: value
            for name, value in row.read_options().items()
            if value not in ("", "Default Title")
        }
        _apply_availability(row)
        resolved.append(row)
    for row in resolved:
        row.pictures = row.pictures or firsts.get(row.cells.get("group", ""), row).pictures
    return resolved


def _apply_availability(row: Row) -> None:
    """The shop sells only what it has, so a pre-order has no stock."""
    availability = re.sub(r"[\s_-]", "", row.read_word("availability"))
    if availability in _UNAVAILABLE or row.read_word("in stock") in ("0", "false", "no"):
        row.cells["stock"] = "0"
    elif availability not in ("", *_AVAILABLE) and "stock" not in row.cells:
        problem = f"{row.cells['availability']!r} is unknown; write in_stock or out_of_stock"
        row.problem = BadRow("availability", problem)
