"""What a product file contains."""

from dataclasses import dataclass, field
from typing import NamedTuple

from dynamo_protos.shop import catalog_pb2


class StockedProduct(NamedTuple):
    product: catalog_pb2.Product
    stock: int | None
    """None if the file does not say."""


@dataclass
class FileContents:
    fields: list[str]
    """The product fields that the file sets. Existing products keep their other fields."""
    products: list[StockedProduct] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """One per invalid row, with its line and column."""
    notes: list[str] = field(default_factory=list)
    """Assumptions that the user should know about."""
