"""Recognize the row of totals that people add below a spreadsheet's products."""

import re
from collections.abc import Collection, Mapping

_LABEL = re.compile(
    r"(grand |sub-? ?)?totals?( général| general)?|sum|(gesamt|zwischen)?summe|gesamt"
    r"|totale|totaal|totaux|合计|合計",
    re.IGNORECASE,
)
_FIGURE = re.compile(r"=.*|(?:[A-Z]{3})?[\W\d]*(?:[Ee][-+]?\d+)? ?(?:[A-Za-z]{1,3}\.?)?")
"""A formula, or a number with any currency or unit."""
_NAMING = ("sku", "id", "name", "group")


def is_total(cells: Mapping[str, str], columns: Collection[str], is_last: bool) -> bool:
    """Return whether a row has only figures and at most one label such as `Total`.

    A product may be called that too. So the row must be the last one, or have a label and lack the
    SKU or name that the file's `columns` provide for.
    """
    labels = [field for field, text in cells.items() if _LABEL.fullmatch(text.strip(" :"))]
    figures = {field: text for field, text in cells.items() if field not in labels}
    if len(labels) > 1 or any(field in figures for field in _NAMING):
        return False
    if not all(map(_FIGURE.fullmatch, figures.values())):
        return False
    is_incomplete = any(field in columns and field not in cells for field in ("sku", "name"))
    return bool(labels and is_incomplete) or (is_last and bool(cells))
