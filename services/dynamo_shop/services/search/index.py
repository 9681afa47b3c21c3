"""The tantivy index and the feed cursor that belongs to it. Methods block; call them in a thread.

Invariant: the cursor is saved after the commit that it describes, so a crash only repeats changes.
"""

from collections.abc import Iterable, Mapping, Set
from pathlib import Path

import tantivy

from dynamo.toolkit.process.files import create_private_directory
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.money import from_message
from dynamo_shop.services.search.offers import OfferIds
from dynamo_shop.services.search.prices import scale_price
from dynamo_shop.services.search.queries import IndexReader
from dynamo_shop.services.search.schema import ANALYZERS, build_document, build_schema, hash_key

WRITER_BYTES = 32_000_000
"""Raising it makes fewer segments while building the index."""
_LAYOUT = "v5"
"""Names the subdirectory. New fields or terms need a new name, which rebuilds the index."""


class ProductIndex:
    def __init__(self, directory: Path | None) -> None:
        """Open the index in `directory`, or create one in memory. Raises OSError or ValueError."""
        path = directory / _LAYOUT if directory else None
        self._cursor_file = path / "cursor" if path else None
        if path:
            create_private_directory(path)
            if not tantivy.Index.exists(str(path)):
                (path / "cursor").unlink(missing_ok=True)
        self._index = tantivy.Index(build_schema(), str(path) if path else None)
        for name, analyzer in ANALYZERS.items():
            self._index.register_tokenizer(name, analyzer)
        self._index.config_reader("manual")
        self._writer = self._index.writer(WRITER_BYTES, 1)
        self.offers = OfferIds(path / "offers" if path else None)
        self._is_cleared = False
        self._changed: set[int] = set()
        """The keys written since the last commit, unless the index was cleared."""
        self._has_new_marks = False
        self.reader = IndexReader(self._index.schema, self._index.searcher())
        """The latest commit. It is replaced, never modified."""

    def load_cursor(self) -> bytes:
        """Return the saved cursor; empty if no complete index was stored."""
        file = self._cursor_file
        return file.read_bytes() if file and file.exists() else b""

    def clear(self) -> None:
        self._writer.delete_documents_by_query(tantivy.Query.all_query())
        self.offers.clear()
        self._is_cleared = True

    def apply(self, products: Iterable[catalog_pb2.Product], sold_out: Set[int]) -> None:
        """Add, replace or remove products. `sold_out` has keys."""
        for product in products:
            key = hash_key(product.product_id)
            may_exist = self._is_cleared or key in self._changed
            if not may_exist:  # the feed repeats changes, and a commit empties the caches
                indexed = self.reader.find_product(key) if self.reader.may_have(key) else None
                if indexed == (None if product.removed else product):
                    continue
                self._changed.add(key)
                may_exist = indexed is not None
            if may_exist:
                self._writer.delete_documents_by_term("key", key)
            if not product.removed:
                self._add(product, key in sold_out)

    def mark(self, is_sold_out: Mapping[int, bool]) -> None:
        """Mark products as sold out or not, by key. Nothing may be uncommitted."""
        for key, is_wanted in is_sold_out.items():
            if product := self.reader.find_product(key, is_sold_out=not is_wanted):
                self._writer.delete_documents_by_term("key", key)
                self._add(product, is_wanted)
                self._has_new_marks = True

    def commit(self, cursor: bytes) -> None:
        """Publish the applied changes to a new `reader`, all at once."""
        has_new_products = self._is_cleared or self._changed
        if has_new_products or self._has_new_marks:
            self._writer.commit()
            self._index.reload()
            same_products = None if has_new_products else self.reader
            self.reader = IndexReader(self._index.schema, self._index.searcher(), same_products)
            self._is_cleared, self._changed, self._has_new_marks = False, set(), False
        self.offers.save()
        if self._cursor_file:
            temporary = self._cursor_file.with_suffix(".new")
            temporary.write_bytes(cursor)
            temporary.replace(self._cursor_file)

    def _add(self, product: catalog_pb2.Product, is_sold_out: bool) -> None:
        price = scale_price(from_message("price", product.price))
        self._writer.add_document(build_document(product, price, is_sold_out))
