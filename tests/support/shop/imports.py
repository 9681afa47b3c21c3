"""Import text into in-memory shop services, and read back what they store."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from typing import Any, NamedTuple

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.money import from_message
from dynamo_shop.tools.importer.exporting import CatalogExport, write_csv, write_workbook
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.loading import ProductLoader
from dynamo_shop.tools.importer.options import ReadOptions
from shop.backoffice import BackOffice, back_office

NOW = datetime(2030, 6, 15, 12, tzinfo=UTC)


class Result(NamedTuple):
    counts: dict[str, int]
    problems: list[str]
    notes: list[str]


class Stored(NamedTuple):
    product: Product
    prices: list[str]
    """The current price, and the future ones with their dates."""
    units: int


class Merchant:
    def __init__(self, office: BackOffice, folder: Path) -> None:
        self.office, self._file = office, folder / "products.csv"
        self.printed_notes: list[str] = []
        """All notes of the latest import, as the command prints them."""
        office.now_ms = int(NOW.timestamp() * 1000)

    async def load(self, *lines: str, reset: bool = False, **options: Any) -> Result:
        """Skip invalid rows, unless `skips_invalid` is false."""
        self._file.write_text("\n".join(lines), encoding="utf-8")
        return await self.load_file(self._file, reset=reset, **options)

    async def load_file(self, file: Path, reset: bool = False, **options: Any) -> Result:
        now = datetime.fromtimestamp(self.office.now_ms / 1000, UTC)
        chosen = ReadOptions(**{"now": now, "skips_invalid": True, **options})
        contents = read_product_file(file, None, None, chosen)
        loader = ProductLoader(
            self.office.host.peers, default_stock=None, reset_stock=reset, currencies=["USD", "EUR"]
        )
        await loader.load(contents)
        problems = [*contents.problems, *loader.plan.problems]
        self.printed_notes = [*contents.notes, *loader.plan.render_notes()]
        return Result(dict(+loader.counts), problems, loader.plan.notes.render())

    async def export(self, suffix: str = ".csv", zone: tzinfo = UTC) -> Path:
        export = CatalogExport(self.office.host.peers, zone)
        file = self._file.with_name(f"out{suffix}")
        await export.read()
        with file.open("wb") as output:
            (write_csv if suffix == ".csv" else write_workbook)(export.list_rows(), output)
        return file

    async def read(self) -> dict[str, Stored]:
        """Return the products on sale."""
        call, found = self.office.call, {}
        ids = [each.product_id for each in (await call("catalog.ListProducts")).products]
        if not ids:
            return {}
        stocks = (await call("inventory.GetAvailability", product_ids=ids)).stocks
        stored = (await call("catalog.BatchGetStoredProducts", product_ids=ids)).products
        for id, each, stock in zip(ids, stored, stocks, strict=True):
            prices = [f"{from_message('price', each.product.price).amount:.2f}"]
            for change in each.scheduled_prices:
                day = datetime.fromtimestamp(change.at_ms / 1000, UTC)
                prices.append(f"{day:%m-%d} {from_message('price', change.price).amount:.2f}")
            found[id] = Stored(each.product, prices, stock.on_hand)
        return found


@asynccontextmanager
async def running_merchant(folder: Path, *services: str) -> AsyncIterator[Merchant]:
    async with back_office("catalog", "inventory", *services) as office:
        yield Merchant(office, folder)
