"""Hand-made sheets, and product feeds in the format of Google Merchant Center and Meta."""

import re

from dynamo_shop.tools.importer.columns import OPTIONS
from dynamo_shop.tools.importer.names import find_option
from dynamo_shop.tools.importer.rows import UNSUPPORTED, Row
from dynamo_shop.tools.importer.statuses import FLAGS, apply_availability, apply_status

_INHERITED = re.compile(
    r"name|description|categories|type|brand|published|status|featured|option \d+ name|"
    + "|".join([*FLAGS, rf"{UNSUPPORTED}\d+"])
)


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
        apply_status(row)
        if "type" in row.cells and "categories" not in row.cells:
            row.cells["categories"] = row.cells["type"]
            row.copied |= {"categories"} if "type" in row.copied else set()
        row.options = {key: row.cells[key] for key in OPTIONS if key in row.cells}
        row.options |= {
            name: value
            for name, value in row.read_options().items()
            if value not in ("", "Default Title")
        }
        apply_availability(row, "availability", "in stock")
        resolved.append(row)
    for row in resolved:
        if not row.pictures:
            row.pictures = firsts.get(row.cells.get("group", ""), row).pictures
            row.copied |= {"picture"}
    return resolved


def keep_names(rows: list[Row]) -> None:
    """An export's names are complete: the attributes that one lacks are not appended to it."""
    for row in rows:
        name = row.cells.get("name", "")
        named = {key: text for key, text in row.options.items() if find_option(name, text) >= 0}
        if named and "name" not in row.copied:
            row.attributes, row.options = row.options, named
