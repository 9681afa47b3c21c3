"""What a product file contains."""

from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from typing import NamedTuple

from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.money import Money
from dynamo_shop.tools.importer.progress import Progress
from dynamo_shop.tools.importer.spools import Spool, SpooledDict


@dataclass(frozen=True)
class ReadOptions:
    """What a merchant's file may leave unsaid."""

    weight_unit: str = ""
    tax: str = ""
    """`included` or `excluded`: the column to read if the file has both prices."""
    timezone: tzinfo | None = None
    """Of sale dates without an offset. None means UTC."""
    image_base: str = ""
    """The URL that precedes image paths."""
    fetches_images: bool = False
    now: datetime | None = None
    """Decides which sales are running. None means the clock's time."""
    shop_currency: str = ""
    """Of prices that name none, unless the user chose one. Empty until the shop has been asked."""
    progress: Progress = field(default_factory=Progress)


class StockedProduct(NamedTuple):
    product: catalog_pb2.Product
    stock: int | None
    """None if the file does not say."""


@dataclass
class FileContents:
    fields: list[str]
    """The product fields that the file sets. Existing products keep their other fields."""
    products: Spool[StockedProduct] = field(default_factory=Spool)
    price_changes: SpooledDict[tuple[tuple[int, Money], ...]] = field(default_factory=SpooledDict)
    """By product id, the future starts and ends of sales: the time in Unix ms and the new price."""
    stock_pools: SpooledDict[list[int]] = field(default_factory=SpooledDict)
    """The indexes in `products` of variants whose stocks are shares of one count."""
    galleries: SpooledDict[list[str]] = field(default_factory=SpooledDict)
    """By product id, the URLs of all its images, in display order."""
    withdrawn: Spool[str] = field(default_factory=Spool)
    """Ids of products that the file has but does not sell, such as drafts."""
    problems: Spool[str] = field(default_factory=Spool)
    """One per invalid row, with its line and column."""
    notes: list[str] = field(default_factory=list)
    """Assumptions that the user should know about."""
    currency_codes: set[str] = field(default_factory=set)
    without_stock: int = 0
    """The number of products for which the file has no stock."""

    def add(self, stocked: StockedProduct) -> None:
        self.products.append(stocked)
        self.currency_codes.add(stocked.product.price.currency_code)
        self.without_stock += stocked.stock is None
