"""What an import remembers about an id, so that it can read a later, partial file in context."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from dynamo_protos.shop import catalog_pb2


class ImportRecord(NamedTuple):
    """Empty for products that staff or a release up to 0.6.0 created."""

    sku: str = ""
    """Only if another SKU could have the same id."""
    has_shared_sku: bool = False
    """Whether the id's SKU stands for several products, which have longer ids."""
    left_out_by: Sequence[str] = ()
    """The fields that kept the product off sale. A file without them cannot publish it."""
    left_out_with: str = ""
    """The SKU of the row from which the product inherited that cell."""
    ranked: Mapping[str, Sequence[str]] = {}
    """Per part of the product that had several columns, their titles in order of precedence."""
    attributes_key: int = 0
    """A hash of the columns that have yielded all the product's attributes."""
    overruled_stock: Sequence[str] = ()
    """As in `Row`."""
    ending_sale: Sequence[str] = ()
    """The cells of a sale that has an end. Without their dates they do not start it again."""
    has_compare_price: bool = False
    """Whether the price column was the selling price, rather than the regular one."""
    draft_cells: Sequence[int] = ()
    """Hashes of the cells in which drafts with the same SKU differ from the product's row."""
    is_complete: bool = False
    """Whether an import has seen the product's whole row. If not, an empty field means unknown."""
    platform_key: int = 0
    """A hash of the Shopify handle or WooCommerce ID, which stays when the SKU changes."""
    applied_edits: Sequence[str] = ()
    """Hashes of the edits that were imported from exports; see versions.py."""

    def encode(self) -> str:
        fields = {name: value for name, value in self._asdict().items() if value}
        return json.dumps(fields, sort_keys=True, separators=(",", ":")) if fields else ""


def decode_record(text: str) -> ImportRecord:
    fields: dict[str, Any] = json.loads(text or "{}")
    return ImportRecord(**{name: fields[name] for name in ImportRecord._fields if name in fields})


class Known(NamedTuple):
    """What the shop has under one id."""

    stored: catalog_pb2.StoredProduct | None = None
    record: ImportRecord = ImportRecord()

    @property
    def sold(self) -> catalog_pb2.Product | None:
        """The product, unless it is removed."""
        return self.stored.product if self.stored and not self.stored.product.removed else None
