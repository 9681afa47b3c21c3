"""The ids of sellers' offers, by product. Searches never match offers, so they are no documents."""

from collections.abc import Iterable
from pathlib import Path

from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.products.offers import hash_product_id


class OfferIds:
    """One thread changes it, while others may call `find`."""

    def __init__(self, file: Path | None) -> None:
        """Load `file` if it exists. Raises OSError or ValueError."""
        self._file = file
        self._by_hash: dict[str, frozenset[str]] = {}
        self._is_saved = True
        if file and file.exists():
            self.apply(catalog_pb2.Product(product_id=id) for id in file.read_text().split())

    def find(self, product_id: str) -> frozenset[str]:
        return self._by_hash.get(hash_product_id(product_id), frozenset())

    def clear(self) -> None:
        self._by_hash = {}
        self._is_saved = False

    def apply(self, offers: Iterable[catalog_pb2.Product]) -> None:
        for offer in offers:
            id = offer.product_id
            product_hash = id.rpartition(":")[2]
            known = self._by_hash.get(product_hash, frozenset())
            changed = known - {id} if offer.removed else known | {id}
            if changed != known:
                self._by_hash[product_hash] = changed
                self._is_saved = False

    def save(self) -> None:
        if self._file and not self._is_saved:
            temporary = self._file.with_suffix(".new")
            temporary.write_text("\n".join(id for ids in self._by_hash.values() for id in ids))
            temporary.replace(self._file)
        self._is_saved = True
