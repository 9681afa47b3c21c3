"""What a product file contains."""

from dataclasses import dataclass, field
from typing import NamedTuple

from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.money import Money
from dynamo_shop.tools.importer.columns import Columns
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.tools.importer.prices import PriceParser
from dynamo_shop.tools.importer.rows import BadRow, Row
from dynamo_shop.tools.importer.spools import Spool, SpooledDict


class StockedProduct(NamedTuple):
    product: catalog_pb2.Product
    stock: int | None
    """None if the file does not say."""


class Origin(NamedTuple):
    """The row behind a product or a withdrawn id."""

    row: Row
    sku: str
    """Empty if the id is made of a name."""
    id: str
    """Unless another SKU has it already."""
    other_id: str = ""
    """The id that the row has in a file in which more, or fewer, rows have its SKU."""
    update: StockedProduct | BadRow | None = None
    """What a row states that may be left out only because the file lacks other rows or columns."""


@dataclass
class FileContents:
    columns: Columns
    prices: PriceParser
    options: ReadOptions
    fields: list[str]
    """The optional parts of a product for which the file has columns."""
    products: Spool[StockedProduct] = field(default_factory=Spool)
    price_changes: SpooledDict[tuple[tuple[int, Money], ...]] = field(default_factory=SpooledDict)
    """By product id, the future starts and ends of sales: the time in Unix ms and the new price."""
    stock_pools: SpooledDict[list[int]] = field(default_factory=SpooledDict)
    """The indexes in `products` of variants whose stocks are shares of one count."""
    galleries: SpooledDict[list[str]] = field(default_factory=SpooledDict)
    """By product id, the URLs of all its images, in display order."""
    withdrawn: Spool[str] = field(default_factory=Spool)
    """Ids of products that the file has but does not sell, such as drafts."""
    origins: SpooledDict[Origin] = field(default_factory=SpooledDict)
    """By the id in `products` or `withdrawn`."""
    non_products: SpooledDict[tuple[str, ...]] = field(default_factory=SpooledDict)
    """The ids of parent rows and of drafts' names, and the fields that keep each off sale."""
    draft_cells: SpooledDict[list[int]] = field(default_factory=SpooledDict)
    """As in `ImportRecord`, by the id in `products`."""
    problems: Spool[str] = field(default_factory=Spool)
    """One per invalid row, with its line and column."""
    notes: list[str] = field(default_factory=list)
    """Assumptions that the user should know about."""
    has_exact_ids: bool = False
    """Whether similar ids are known to be different products, as on invoices."""
    has_local_dates: bool = False
    """Whether any row, even an invalid one, has a sale date without an offset."""

    def add(self, stocked: StockedProduct, origin: Origin) -> None:
        self.products.append(stocked)
        self.origins[stocked.product.product_id] = origin
