"""Merge an export's row with the edits that the shop has had since: a three-way merge by part.

Invariant: a row replaces only the exported value, whose hash is in the cell `exported version`.
A file that was edited again looks the same as another copy of its export, so a second edit of one
part is a conflict. The product's import record has hashes of the applied edits, so that a repeated
import skips them, even if the shop has returned to the exported value.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from hashlib import blake2b
from typing import NamedTuple

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.tools.importer.columns import EXPORTED_VERSION
from dynamo_shop.tools.importer.prices import read_prices
from dynamo_shop.tools.importer.records import ImportRecord
from dynamo_shop.tools.importer.rows import BadRow
from dynamo_shop.tools.importer.updates import Update

PARTS = {
    "name": "name",
    "description": "description",
    "picture": "picture",
    "categories": "categories",
    "featured": "featured flag",
    "brand": "brand",
    "attributes": "options",
    "weight_grams": "weight",
    "group_id": "group",
    "media": "images",
    "price": "price",
}
"""What an import can change, and the user's word for it. Exported files depend on the order."""
EDITS_MAX = 40
"""The applied edits that a product's record holds. The oldest are forgotten."""
_HASH_CHARS = 8
_CELL = re.compile(f"v[0-9a-f]{{{_HASH_CHARS * (len(PARTS) + 1)}}}")
_REMEDY = f"export again, or empty the cell `{EXPORTED_VERSION}` to overwrite with the whole row"


def render_version(stored: StoredProduct, record: ImportRecord) -> str:
    """The last hash tells this export from an earlier one with the same values."""
    hashes = _hash_parts(_as_update(stored)).values()
    return "".join(["v", *hashes, _hash(*record.applied_edits)])


def describe_kept(word: str) -> str:
    return f"warning: the shop keeps its {word}, which changed since the export; {_REMEDY}"


class RowHistory(NamedTuple):
    """The values that one row of an export has had, in any copy of the file."""

    version: str
    applied_edits: Sequence[str]

    def merge(
        self, stored: StoredProduct, update: Update, outdated: Collection[str]
    ) -> tuple[Update, list[str]]:
        """Return the update without its outdated parts, and those parts. Raises BadRow.

        `outdated` has the parts that the row inherits from another row's outdated cells.
        """
        current, exported = _as_update(stored), self._list_exported()
        old, new = _hash_parts(current), _hash_parts(update)
        kept = [
            part
            for part in PARTS
            if old[part] != new[part]
            if part in outdated or not self.is_edit(part, exported[part], old[part], new[part])
        ]
        fields = [*kept, *["regular_price"] * ("price" in kept)]
        values = {f.name: v for f, v in update.product.ListFields() if f.name not in fields}
        values |= {f.name: v for f, v in stored.product.ListFields() if f.name in fields}
        return Update(Product(**values), (current if "price" in kept else update).changes), kept

    def is_edit(self, part: str, exported: object, in_shop: object, in_file: object) -> bool:
        """Return whether the file's value is new. Raises BadRow if the shop's changed too."""
        if in_file == exported or _hash(self.version, part, in_file) in self.applied_edits:
            return False
        if in_shop != exported:
            problem = "the shop's value changed since the export, and differs from the row's"
            raise BadRow(PARTS.get(part, part), f"{problem}; {_REMEDY}")
        return True

    def is_exported_name(self, name: str) -> bool:
        return _hash(name) == self._list_exported()["name"]

    def add_update(self, update: Update, parts: Iterable[str]) -> RowHistory:
        history, exported, new = self, self._list_exported(), _hash_parts(update)
        for part in parts:
            if new[part] != exported[part]:
                history = history.add_edit(part, new[part])
        return history

    def add_edit(self, part: str, value: object) -> RowHistory:
        edits = [*self.applied_edits, _hash(self.version, part, value)]
        return self._replace(applied_edits=edits[-EDITS_MAX:])

    def _list_exported(self) -> dict[str, str]:
        return dict(zip(PARTS, re.findall("." * _HASH_CHARS, self.version[1:]), strict=False))


def parse_history(cell: str, record: ImportRecord) -> RowHistory:
    """Raises ValueError."""
    if not _CELL.fullmatch(cell):
        raise ValueError(f"an export does not write {cell[:40]!r}; {_REMEDY}")
    return RowHistory(cell, record.applied_edits)


def _as_update(stored: StoredProduct) -> Update:
    return Update(stored.product, read_prices(stored).changes)


def _hash_parts(update: Update) -> dict[str, str]:
    product = update.product
    prices = read_prices(StoredProduct(product=product))
    steps = (0, prices.listed), (0, prices.current), *update.changes
    values = {part: getattr(product, part) for part in PARTS} | {
        "categories": [*product.categories],
        "attributes": sorted(product.attributes.items()),
        "media": [each.media_id for each in product.media],
        "price": [(at_ms, price.currency_code, price.nanos) for at_ms, price in steps],
    }
    return {part: _hash(value) for part, value in values.items()}


def _hash(*values: object) -> str:
    return blake2b(ascii(values).encode(), digest_size=_HASH_CHARS // 2).hexdigest()
