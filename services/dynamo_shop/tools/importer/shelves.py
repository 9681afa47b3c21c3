"""Apply an export's counts without offering sold units again.

An export's `stock` counts the shelf, which includes sold units that are not packed. Its column
`exported stock` records the state behind that count. An import can therefore tell whether the count
was edited, whether units have left the shelf since, and whether this shop has the unpacked orders.
"""

import re
from typing import NamedTuple

from dynamo_shop.tools.importer.rows import BadRow

EXPORTED_STOCK = "exported stock"
_CELL = re.compile(r"(\d{1,18}) with (\d{1,18}) unpacked of (\d{1,18}) sold")
_REMEDY = f"if the count is current, empty the cell `{EXPORTED_STOCK}`"


class Shelf(NamedTuple):
    units: int
    unpacked: int
    sold: int
    """The units ever sold, including the unpacked and the cancelled ones."""

    def render(self) -> str:
        return f"{self.units} with {self.unpacked} unpacked of {self.sold} sold"


def parse_shelf(text: str) -> Shelf:
    """Raises ValueError."""
    if not (found := _CELL.fullmatch(text)):
        raise ValueError(f"an export does not write {text[:40]!r}; edit only the column `stock`")
    return Shelf(*map(int, found.groups()))


def reconcile_count(
    count: int, exported: Shelf, current: Shelf, *, is_new: bool, resets: bool
) -> tuple[int | None, str]:
    """Return the count to set, if any, and a note for the user. Raises BadRow."""
    if count == current.units:
        return None, ""
    if count == exported.units and (not is_new or current.units or current.sold):
        return None, f"the stock has changed since the export, and stays; {_REMEDY}" * resets
    packed = current.sold - current.unpacked
    if resets and current.sold and packed != exported.sold - exported.unpacked:
        raise BadRow("stock", f"units were packed or cancelled since the export; {_REMEDY}")
    if exported.unpacked and current.sold < exported.sold:
        note = f"the stock omits the units that `{EXPORTED_STOCK}` lists as sold and unpacked"
        return max(0, count - exported.unpacked), note
    return count, ""
