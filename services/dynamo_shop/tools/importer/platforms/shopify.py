"""Shopify's export: a handle's first row describes the product, and further rows add variants."""

from dynamo_shop.tools.importer.platforms import generic
from dynamo_shop.tools.importer.rows import Row


def resolve_rows(rows: list[Row], has_tracker_column: bool) -> list[Row]:
    """`Image Src` belongs to the product, whichever variant's row it is on."""
    galleries: dict[str, list[tuple[int, list[str]]]] = {}
    for row in rows:
        position = row.cells.get("picture position", "")
        rank = int(position) if position.isdecimal() and len(position) < 9 else row.line
        galleries.setdefault(_handle_of(row), []).append((rank, list(row.pictures)))
    gift_cards = {_handle_of(row) for row in rows if row.read_flag("gift card")}
    unlisted = {_handle_of(row) for row in rows if row.read_word("status") == "unlisted"}
    titled = {_handle_of(row) for row in rows if "name" in row.cells}
    pictured = {_handle_of(row) for row in rows if row.read_word("picture position") == "1"}
    numbered = {_handle_of(row) for row in rows if "picture position" in row.cells}
    resolved = generic.resolve_rows(rows)
    for row in resolved:
        handle = _handle_of(row)
        own = [row.cells["variant picture"]] if "variant picture" in row.cells else []
        row.pictures = [*own, *(url for _, urls in sorted(galleries[handle]) for url in urls)]
        row.has_parent, row.first_sku = handle in titled, ""
        row.lacks_first_picture = not own and handle not in (pictured if numbered else titled)
        if handle in gift_cards:
            row.leave_out("gift cards", "gift card")
        elif handle in unlisted:
            row.leave_out("hidden", "status")
        if has_tracker_column and "tracker" not in row.cells:
            row.overrule_stock(None, "tracker")
        if "sku" in row.cells:
            row.id_suffix = " ".join([row.cells.get("group", ""), *row.list_choices()])
    return resolved


def _handle_of(row: Row) -> str:
    return row.cells.get("group", f"line {row.line}")
