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
            row.copied = frozenset(inherited.keys() - row.cells.keys())
            row.first_sku = first.cells.get("sku") or first.cells.get("id", "")
            row.cells = inherited | row.cells
        if row.read_word("status") in _UNPUBLISHED:
            row.leave_out("unpublished", "status")
        elif row.read_flag("published") is False:
            row.leave_out("unpublished", "published")
        elif row.read_word("visibility") == "hidden":
            row.leave_out("hidden", "visibility")
        if "type" in row.cells and "categories" not in row.cells:
            row.cells["categories"] = row.cells["type"]
            row.copied |= {"categories"} if "type" in row.copied else set()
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
        if not row.pictures:
            row.pictures = firsts.get(row.cells.get("group", ""), row).pictures
            row.copied |= {"picture"}
    return resolved


def _apply_availability(row: Row) -> None:
    """The shop sells only what it has, so a pre-order has no stock."""
    availability = re.sub(r"[\s_-]", "", row.read_word("availability"))
    if availability in _UNAVAILABLE:
        row.overrule_stock("0", "availability")
    elif row.read_word("in stock") in ("0", "false", "no"):
        row.overrule_stock("0", "in stock")
    elif availability not in ("", *_AVAILABLE) and "stock" not in row.cells:
        problem = f"{row.cells['availability']!r} is unknown; write in_stock or out_of_stock"
        row.problem = BadRow("availability", problem)
