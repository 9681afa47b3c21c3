"""Write the products on sale to a file that the importer reads."""

import codecs
import csv
import json
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, tzinfo
from decimal import Decimal
from typing import IO, TypeAlias

from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.tools.importer.batching import BatchSizer
from dynamo_shop.tools.importer.columns import EXPORT_TITLES, EXPORTED_VERSION
from dynamo_shop.tools.importer.exported import AMOUNTS, list_options, render_cells
from dynamo_shop.tools.importer.guards import guard_text, strip_guard
from dynamo_shop.tools.importer.lookups import CatalogLookup, StockLookup
from dynamo_shop.tools.importer.shelves import EXPORTED_STOCK
from dynamo_shop.tools.importer.spools import open_scratch
from dynamo_shop.tools.importer.versions import render_version

Cell: TypeAlias = str | Decimal

_SCHEMA = "CREATE TABLE products (family TEXT, id TEXT, cells, PRIMARY KEY (family, id))"
_NUMBERS = (*AMOUNTS, "stock", "weight")


class CatalogExport:
    """Collects the catalog in a temporary file, in which a product's variants are adjacent."""

    def __init__(self, peers: Peers, zone: tzinfo = UTC) -> None:
        self._zone = zone
        self._catalog, self._stocks = CatalogLookup(peers), StockLookup(peers)
        self._database = open_scratch(self, _SCHEMA)
        self._option_columns = 1
        self.products = 0

    async def read(self) -> None:
        """Raises PeerFailed, InvalidArgument, or sqlite3.OperationalError if the disk is full."""
        sizer = BatchSizer()
        async for page in self._catalog.scan_pages():
            ids = [each.product_id for each in page if not is_offer(each.product_id)]
            await sizer.run(ids, self._add)

    def list_rows(self) -> Iterator[Sequence[Cell]]:
        """Yield the header and the products. Variants omit the description of their first row."""
        numbers = range(1, self._option_columns + 1)
        options = [f"option {number} {part}" for number in numbers for part in ("name", "value")]
        fields = [*EXPORT_TITLES, *options, EXPORTED_STOCK, EXPORTED_VERSION]
        yield [EXPORT_TITLES.get(field, field) for field in fields]
        first: dict[str, str] = {}
        for (text,) in self._database.execute("SELECT cells FROM products ORDER BY family, id"):
            row = json.loads(text)
            if not row["group"] or row["group"] != first.get("group"):
                first = row
            elif row["description"] == first["description"]:
                row["description"] = ""
            yield [_build_cell(field, row.get(field, "")) for field in fields]

    async def _add(self, ids: Sequence[str]) -> None:
        """The stock is a count of the shelf, as `--reset-stock` and the editor expect it."""
        await self._catalog.prefetch(ids)
        for id, shelf in zip(ids, await self._stocks.read_shelves(ids), strict=True):
            stored, record = await self._catalog.get(id)
            if stored is None or stored.product.removed:
                continue
            row = render_cells(stored, record, self._zone)
            row |= {"stock": str(shelf.units), EXPORTED_STOCK: shelf.render()}
            row[EXPORTED_VERSION] = render_version(stored, record)
            for number, (_, name, value) in enumerate(list_options(stored.product), 1):
                row |= {f"option {number} name": name, f"option {number} value": value}
                self._option_columns = max(self._option_columns, number)
            family = f"{row['group']} variants" if row["group"] else id
            entry = family, id, json.dumps(row)
            self._database.execute("REPLACE INTO products VALUES (?, ?, ?)", entry)
            self.products += 1


def write_csv(rows: Iterable[Sequence[Cell]], output: IO[bytes]) -> None:
    """The byte order mark makes Excel read UTF-8.

    Texts are quoted, so that a spreadsheet that also splits at semicolons starts no cell in one.
    """
    writer = csv.writer(codecs.getwriter("utf-8-sig")(output), quoting=csv.QUOTE_NONNUMERIC)
    for row in rows:
        writer.writerow(guard_text(cell) if isinstance(cell, str) else cell for cell in row)


def write_workbook(rows: Iterable[Sequence[Cell]], output: IO[bytes]) -> None:
    """Cells have a type, so only a text that looks guarded needs a guard."""
    from openpyxl import Workbook
    from openpyxl.cell import WriteOnlyCell

    workbook = Workbook(write_only=True)
    sheet = workbook.create_sheet("Products")
    sheet.freeze_panes = "C2"

    def convert(cell: Cell) -> object:
        if not isinstance(cell, str) or not cell:
            return None if cell == "" else cell
        text = "\n".join(cell.splitlines())
        typed = WriteOnlyCell(sheet, text if strip_guard(text) == text else guard_text(text))
        typed.data_type, typed.number_format = "s", "@"
        return typed

    for row in rows:
        sheet.append([*map(convert, row)])
    workbook.save(output)


def _build_cell(field: str, text: str) -> Cell:
    """An amount with over two decimals stays text, because a spreadsheet could round it."""
    is_number = field in _NUMBERS and text and len(text.partition(".")[2]) <= 2
    return Decimal(text) if is_number else text
