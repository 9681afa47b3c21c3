"""The cells that say whether a product is on sale. An unknown word is a problem of its row."""

import re
from collections.abc import Collection

from dynamo_shop.tools.importer.rows import BadRow, Row

FLAGS = dict.fromkeys(("active", "enabled", "visible", "for sale"), True) | dict.fromkeys(
    ("inactive", "disabled", "hidden", "archived", "discontinued", "deleted", "draft"), False
)
"""Columns of yes and no, and the value that each has for a product on sale."""
ON_SALE = (
    *("active", "published", "publish", "enabled", "live", "online", "visible", "public"),
    *("available", "in stock", "on sale", "for sale", "aktiv", "1", "true", "yes", "y", "ja"),
)
OFF_SALE = (
    *("draft", "archived", "inactive", "disabled", "private", "staging", "pending", "hidden"),
    *("unpublished", "unlisted", "discontinued", "deleted", "removed", "trash", "offline"),
    *("not for sale", "inaktiv", "0", "false", "no", "n", "nein"),
)
_VISIBLE = ("catalog", "search", "both", "catalog, search", "2", "3", "4", *{*ON_SALE} - {"1"})
"""On Magento, 1 means not visible."""
_AVAILABLE = (
    *("instock", "available", "lowstock", "limitedavailability", "availablefororder"),
    *("onlineonly", "1", "true", "yes", "y", "x", "ja", "wahr"),
)
_UNAVAILABLE = (
    *("outofstock", "soldout", "unavailable", "notavailable", "discontinued", "preorder"),
    *("backorder", "onbackorder", "0", "false", "no", "n", "nein", "falsch"),
)


def apply_status(row: Row, hidden: Collection[str] = ("hidden",)) -> None:
    """Leave the row out if a cell says so. `hidden` has the platform's hidden visibilities."""
    status, visibility = row.read_word("status"), row.read_word("visibility")
    off = [name for name in FLAGS if name in row.cells and row.read_flag(name) is (not FLAGS[name])]
    if row.left_out:
        return
    if status in OFF_SALE:
        row.leave_out("unpublished", "status")
    elif row.read_flag("published") is False:
        row.leave_out("unpublished", "published")
    elif off:
        row.leave_out("unpublished", off[0])
    elif visibility in hidden:
        row.leave_out("hidden", "visibility")
    elif status and status not in ON_SALE:
        _refuse(row, "status", "active, draft or archived")
    elif visibility and visibility not in _VISIBLE:
        _refuse(row, "visibility", f"visible or {next(iter(hidden))}")


def apply_availability(row: Row, *names: str) -> None:
    """Read these stock statuses. The shop sells only what it has, so a pre-order has no stock."""
    for name in filter(row.cells.__contains__, names):
        word = re.sub(r"[\s_-]", "", row.read_word(name))
        if word in _UNAVAILABLE:
            row.overrule_stock("0", name)
        elif name == "in stock" and word.isdecimal() and word != "1":
            problem = f"{row.cells[name]!r} is neither yes nor no; name a column of counts `stock`"
            row.problem = row.problem or BadRow(name, problem)
        elif word not in _AVAILABLE:
            _refuse(row, name, "in_stock or out_of_stock")


def _refuse(row: Row, name: str, choices: str) -> None:
    row.problem = row.problem or BadRow(name, f"{row.cells[name]!r} is unknown; write {choices}")
