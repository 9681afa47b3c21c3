"""Reduce the columns and rows of an inventory file to one `stock` cell for each variant.

The stock is what can still be sold: the units on hand at all locations, less those that are
committed to orders or unavailable.
"""

import re

from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.rows import BadRow, Row
from dynamo_shop.tools.importer.statuses import apply_availability

DEDUCTIONS = ("committed", "reserved", "unavailable")
COUNTS = ("stock", "new count", "available", *DEDUCTIONS)
INVENTORY_FIELDS = (*COUNTS[1:], "location")
_NOT_STOCKED = "not stocked"


def identify_variant(row: Row) -> str:
    """Return what a variant's rows for different locations have in common."""
    names: list[str] = [name for name in ("sku", "id", "group") if name in row.cells] or ["name"]
    names += sorted(name for name in row.cells if name.endswith(" value"))
    return repr([row.cells.get(name) for name in names])


def resolve_counts(rows: list[Row], separator: str) -> list[Row]:
    """Return the rows without those that only add a location to an earlier one."""
    variants: dict[str, list[Row]] = {}
    for row in rows:
        key = identify_variant(row) if "location" in row.cells else str(row.place)
        variants.setdefault(key, []).append(row)
    for first, *others in variants.values():
        try:
            _check_locations(first, others)
            counts = [_count_units(each, separator) for each in (first, *others)]
        except BadRow as error:
            first.problem = error
            continue
        if known := [count for count in counts if count is not None]:
            first.cells["stock"] = str(sum(known))
        if 0 < len(known) < len(counts):
            first.problem = BadRow("stock", "one of the product's locations has no count; add it")
        if _is_word(first.read_word("available")):
            apply_availability(first, "available")
    return [first for first, *_ in variants.values()]


def _check_locations(first: Row, others: list[Row]) -> None:
    seen = {first.read_word("location")}
    for row in others:
        if (location := row.read_word("location")) in seen:
            raise BadRow("location", f"line {row.line} repeats a location; remove one of the rows")
        seen.add(location)
        for name, text in row.cells.items():
            is_shared = name not in (*COUNTS, "location") or (
                name == "available" and _is_word(text.lower())
            )
            if is_shared and text != first.cells.get(name):
                raise BadRow(name, f"line {row.line} has {text[:40]!r} instead; make them equal")


def _count_units(row: Row, separator: str) -> int | None:
    """Return a negative number if the location is oversold. Raises BadRow."""
    if row.cells.keys().isdisjoint(INVENTORY_FIELDS):
        return None
    on_hand, new, available, *parts = (_parse_count(row, name, separator) for name in COUNTS)
    deductions = [abs(each) for each in parts if each is not None]
    blocked = sum(deductions)
    if on_hand is not None and available is not None:
        is_itemized = {"committed", "unavailable"} <= row.cells.keys()
        may_mean_yes = available == 1 and not deductions and "location" not in row.cells
        unexplained = on_hand - blocked - available
        if unexplained < 0 or (unexplained and (is_itemized or may_mean_yes)):
            problem = (
                f"{available} is not {on_hand} on hand less {blocked} committed or unavailable"
            )
            raise BadRow("available", f"{problem}; correct it, or empty the cell")
        blocked += unexplained
    if new is not None:
        return new - blocked
    return available if on_hand is None else on_hand - blocked


def _parse_count(row: Row, name: str, separator: str) -> int | None:
    if (word := row.read_word(name)) == _NOT_STOCKED:
        return 0
    is_status = name == "available" and _is_word(word)
    return None if is_status else row.parse(name, cells.parse_count, separator)


def _is_word(text: str) -> bool:
    return text not in ("", _NOT_STOCKED) and not re.search(r"\d", text)
