"""A row of a merchant's file, on its way from the platform's conventions to a product."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from dynamo_shop.tools.importer import cells

PARENT_ROW = "parent row"
"""Stands beside field names for what a row's meaning depends on."""
NO_VARIANTS = "a parent without variants"
UNSUPPORTED = "unsupported "
"""With a column's index, the field of a cell that the shop cannot apply; see ignored.py."""


class BadRow(Exception):
    """Has the arguments (field, problem)."""


@dataclass
class Row:
    line: int
    cells: dict[str, str]
    """The filled cells, by the field names of columns.py."""
    options: dict[str, str] = field(default_factory=dict)
    """The attributes that tell variants apart."""
    attributes: dict[str, str] = field(default_factory=dict)
    """The other attributes."""
    pictures: list[str] = field(default_factory=list)
    id_suffix: str = ""
    """Extends the id if `shares_sku` is set."""
    shares_sku: bool = False
    stock_pool: str = ""
    """Rows that name the same pool share the units in their stock cell."""
    left_out: str = ""
    """Why the product is not sold, such as `unpublished`."""
    left_out_by: tuple[str, ...] = ()
    """The field that says so, followed by PARENT_ROW if the cell is the parent's."""
    overruled_stock: tuple[str, ...] = ()
    """A count that does not apply, followed by the fields that say so."""
    problem: BadRow | None = None
    place: int = 0
    """The row's index in the file. A feed may have many rows on one line."""
    is_variant: bool = False
    is_alone: bool = False
    """Whether the file has no other variant of the row's group."""
    has_parent: bool = False
    """Whether the file has the row that describes this variant's product."""
    parent_sku: str = ""
    lacks_first_picture: bool = False
    """Whether the product's first image may be on a row that the file does not have."""
    first_sku: str = ""
    """Of the group's first row in the file, which need not be the first in a complete file."""
    copied: frozenset[str] = frozenset()
    """The fields that were filled from that row."""

    def leave_out(self, reason: str, name: str) -> None:
        """The cell `name` says that the product is not sold."""
        self.left_out, self.left_out_by = reason, (name,)

    def overrule_stock(self, units: str | None, *names: str) -> None:
        """The fields `names` say that the stock is `units`, or is not tracked."""
        if (count := self.cells.pop("stock", units)) != units and count:
            self.overruled_stock = (count, *names)
        if units is not None:
            self.cells["stock"] = units

    def parse[T](self, name: str, parse: Callable[..., T], *arguments: object) -> T | None:
        """Return None for an empty cell. Raises BadRow."""
        try:
            return parse(self.cells[name], *arguments) if name in self.cells else None
        except ValueError as error:
            raise BadRow(name, str(error)) from None

    def read_word(self, name: str) -> str:
        """Return a code in lower case. Spreadsheets and data frames may write 2 as `2.0`."""
        return self.cells.get(name, "").lower().removesuffix(".0")

    def read_flag(self, name: str) -> bool | None:
        """Return None for an empty cell, and for an invalid one, which becomes the problem."""
        try:
            return self.parse(name, cells.parse_flag)
        except BadRow as error:
            self.problem = self.problem or error
            return None

    def read_options(self) -> dict[str, str]:
        """Return the numbered name and value columns. A value may be empty."""
        return {
            self.cells[key].lower(): self.cells.get(key.removesuffix("name") + "value", "")
            for key in sorted(self.cells)
            if key.startswith("option ") and key.endswith(" name")
        }

    def list_unnamed_options(self) -> dict[str, str]:
        """Return the values whose names are on another row, by field."""
        return {
            key: self.cells[key]
            for key in sorted(self.cells)
            if key.startswith("option ") and key.replace("value", "name") not in self.cells
            if self.cells[key] != "Default Title"
        }

    def list_choices(self) -> list[str]:
        """Return the options that are part of an id. A row without a name also lacks theirs."""
        unnamed = {} if "name" in self.cells else self.list_unnamed_options()
        return [*self.options.values(), *unnamed.values()]

    def inherit(self, parent: Row, names: Iterable[str]) -> None:
        """Fill these empty cells and the pictures. A variant is sold only if its parent is."""
        names = [*names, *(key for key in parent.cells if key.startswith(UNSUPPORTED))]
        self.cells = {key: parent.cells[key] for key in names if key in parent.cells} | self.cells
        self.pictures = [*self.pictures, *parent.pictures]
        self.has_parent, self.parent_sku = True, parent.cells.get("sku", "")
        if parent.left_out:
            self.left_out, self.left_out_by = parent.left_out, (*parent.left_out_by, PARENT_ROW)
        self.problem = self.problem or parent.problem
