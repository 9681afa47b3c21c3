"""The stored products of a catalog, and the rows that list them.

    products   product id                     {"version": …, "value": …}; no value once deleted
    listings   "field=value", product id      the version of the latest put that it matched

Versions are totally ordered, and the highest one wins every merge.

Invariant: a put writes its rows before its product. A row is deleted only once W owners hold a
version of the product that does not match it, and that is at least the row's. The puts that wrote
the row can then never win, and a later put leaves a sibling that the delete does not cover.
"""

import os
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any, NamedTuple

from dynamo.errors import CannotDecode, InvalidRequest

type Version = list[int]
"""The cluster time in ms, and a random number."""

NO_VERSION: Version = [0, 0]


class Product(NamedTuple):
    version: Version
    value: Any
    """A structure, as a transactional table would store it; None if the product is missing."""

    def encode(self) -> dict[str, Any]:
        return self._asdict()

    def replace(self, value: Any, now_ms: int) -> Product:
        """Return a product that beats this one."""
        time_ms = max(now_ms, self.version[0] + 1)
        return Product([time_ms, int.from_bytes(os.urandom(6))], value)

    def list_keys(self, fields: Sequence[str]) -> set[str]:
        """Return the keys of the listings that it matches. Raises InvalidRequest."""
        if self.value is None or not fields:
            return set()
        if not isinstance(self.value, dict):
            raise InvalidRequest(f"a product needs fields, unlike {self.value!r:.100}")
        return {name_listing(field, each) for field in fields for each in self._list_values(field)}

    def _list_values(self, field: str) -> Iterable[Any]:
        found = self.value.get(field)
        values = found if isinstance(found, list | tuple) else [found]
        return [each for each in values if each is not None]


MISSING = Product(NO_VERSION, None)


def decode_product(stored: Any) -> Product:
    """Raises CannotDecode."""
    match stored:
        case {"version": [int(), int()] as version, "value": value}:
            return Product(list(version), value)
    raise CannotDecode("a stored product has no version; write products only through the catalog")


def merge_products(siblings: list[Any]) -> Any:
    return max(siblings, key=lambda each: decode_product(each).version)


def name_listing(field: str, value: object) -> str:
    """Return a listing's key. The text `7` and the number 7 share one. Raises InvalidRequest."""
    if isinstance(value, Enum):
        value = value.value
    if not isinstance(value, str | int):
        raise InvalidRequest(
            f"products are listed by {field}, which must be a str, an int, a bool or a list of "
            f"those, not {value!r:.100}"
        )
    return f"{field}={value}"
