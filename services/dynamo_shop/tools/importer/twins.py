"""Find the product that a row with an unknown id may stand for.

A SKU may have been added, changed, or reformatted by a spreadsheet. The row and the product then
share one of the keys below. Products that have their own row in the file are not compared, so a
file can state that two similar products are distinct by listing both.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from decimal import ROUND_DOWN, ROUND_HALF_UP, Context, Decimal
from typing import NamedTuple

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.products.samples import read_sample_products
from dynamo_shop.tools.importer.contents import Origin
from dynamo_shop.tools.importer.names import derive_unkeyed_id, fold_words, name_variant
from dynamo_shop.tools.importer.rows import Row
from dynamo_shop.tools.importer.spools import open_scratch

_SCHEMA = "CREATE TABLE keys (key TEXT, at INTEGER, refuses, PRIMARY KEY (key, at)) WITHOUT ROWID"
_NUMBER = re.compile(r"\+?\d{1,40}(\.\d{1,20})?(e\d{1,2})?")
_DATE = re.compile(
    r"\d{1,4}([./-])\d\d?\1\d{1,4}( .*)?|\d\d?(-|\. )[A-Z][a-z]{2}|[A-Z][a-z]{2}-\d\d"
)
_EDITOR_ID = re.compile(r"[a-z0-9-]+-[0-9a-f]{5}")
_EXACT = Context(prec=64)
_SPREADSHEETS = (Context(prec=15, rounding=ROUND_DOWN), Context(prec=15, rounding=ROUND_HALF_UP))


class Twin(NamedTuple):
    at: int
    """The index of the row's step."""
    refuses: bool
    """False if only the names are equal, in a file in which that is common."""


class TwinFinder:
    def __init__(self, platform: str) -> None:
        self._platform = platform
        self._database = open_scratch(self, _SCHEMA)
        self._sample_ids = {each["id"] for each in read_sample_products()}
        self.has_rows = self.needs_records = False

    def add_unknown(self, at: int, id: str, origin: Origin, name: str, trusts_names: bool) -> None:
        """Add a row whose id the shop does not know. `name` lacks the options."""
        row = origin.row
        attributes = row.attributes | row.options
        full = name_variant(name, [*row.options.values()] if row.is_variant else [])
        stem, full = fold_words(name), fold_words(full)
        keys = [f"sku {_fold_sku(id)}", f"id {derive_unkeyed_id(row, name)}"]
        if "id" in row.cells:
            keys.append(f"sku {_fold_sku(row.cells['id'])} {full}")
        if row.is_variant and attributes:
            keys.append(f"variant {fold_words(row.cells['group'])} {fold_options(attributes)}")
        if key := hash_platform_key(self._platform, row):
            keys.append(f"platform {key}")
            self.needs_records = True
        self._add(at, keys, refuses=True)
        names = [f"name {stem} []", f"name {full} {fold_options(attributes)}"]
        if row.is_variant or not attributes:
            names.append(f"name {full}")
        self._add(at, names, refuses=trusts_names or bool(_DATE.fullmatch(origin.sku)))

    def add_renamed(self, at: int, product: Product) -> None:
        """Add a row that renames `417`, and may be the row of `00417`."""
        if _NUMBER.fullmatch(id := product.product_id):
            self._add(at, [f"sku {_fold_sku(id)} {fold_words(product.name)}"], refuses=True)

    def take_matches(self, sold: Product, platform_key: int) -> Iterator[Twin]:
        """A key matches once, so that many products of one name take linear time."""
        id, name, options = sold.product_id, fold_words(sold.name), fold_options(sold.attributes)
        if id in self._sample_ids:
            return
        keys = [f"sku {_fold_sku(id, context)}" for context in (_EXACT, *_SPREADSHEETS)]
        keys += [
            f"id {id}",
            f"sku {_fold_sku(id)} {name}",
            f"name {name}",
            f"name {name} {options}",
        ]
        keys.append(f"variant {fold_words(sold.group_id)} {options}")
        keys.append(f"platform {platform_key}")
        matching = f"FROM keys WHERE key IN ({','.join('?' * len(keys))})"
        query = f"SELECT at, max(refuses) {matching} GROUP BY at"
        lacks_sku = _EDITOR_ID.fullmatch(id) and name.startswith(fold_words(id[:-6]))
        for at, refuses in self._database.execute(query, keys):
            yield Twin(at, bool(refuses or lacks_sku))
        self._database.execute(f"DELETE {matching}", keys)

    def _add(self, at: int, keys: Iterable[str], refuses: bool) -> None:
        self.has_rows = True
        entries = ((key, at, refuses) for key in keys)
        self._database.executemany("INSERT OR IGNORE INTO keys VALUES (?, ?, ?)", entries)


def hash_platform_key(platform: str, row: Row) -> int:
    """Return 0 if the row has no such key. A variant is known by its group and options instead."""
    text = row.cells.get({"shopify": "group", "woocommerce": "id"}.get(platform, ""))
    if not text or row.is_variant or row.list_unnamed_options():
        return 0
    return int.from_bytes(hashlib.blake2b(f"{platform} {text}".encode(), digest_size=8).digest())


def fold_options(attributes: Mapping[str, str]) -> str:
    return repr(sorted((name.lower(), text.lower()) for name, text in attributes.items()))


def _fold_sku(id: str, precision: Context = _EXACT) -> str:
    id = id.lower()
    return str(Decimal(id).normalize(precision)) if _NUMBER.fullmatch(id) else id
