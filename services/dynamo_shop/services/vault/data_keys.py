"""Data keys, such as one per user, stored encrypted with the vault's key.

    name -> [format, encrypted key], or [format, None] once shredded

The marker of a shredded key stays, so that a late request cannot create the key again.
"""

import hmac
import os

from dynamo_client import Conflict, StrongItem, StrongTable
from dynamo_shop.domain.crypto.ciphers import decrypt, encrypt
from dynamo_shop.domain.errors import MalformedRecord, NotFound
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import Deadline

DATA_KEYS = TableSpec("shop_data_key", "strong")
CACHE_SIZE, CACHE_TTL_S = 1024, 1.0
"""The calls of one purchase share a read. Raising the TTL delays a shredding in other processes."""

_FORMAT = 1


class DataKeys:
    def __init__(self, table: StrongTable, vault_key: bytes) -> None:
        self._table, self._items = table, Cache[str, StrongItem](CACHE_SIZE, CACHE_TTL_S)
        self._wrapping_key = hmac.digest(vault_key, b"dynamo-shop data keys", "sha256")

    async def find(self, name: str, deadline: Deadline) -> bytes | None:
        """Return the key, or None if it never existed. Raises NotFound if it was shredded."""
        item = await self._items.get(
            name, lambda: self._table.get(name, timeout_ms=deadline.left_ms())
        )
        if not item.found:
            self._items.invalidate(name)
            return None
        return self._unwrap(name, item.value)

    async def create(self, name: str, deadline: Deadline) -> bytes:
        """Create the key, or return the existing one. Raises NotFound if it was shredded."""
        key = os.urandom(KEY_BYTES)
        value = [_FORMAT, encrypt(self._wrapping_key, name, key)]
        try:
            await self._table.put(name, value, if_absent=True, timeout_ms=deadline.left_ms())
        except Conflict as conflict:
            return self._unwrap(name, conflict.item.value)
        return key

    async def shred(self, name: str, deadline: Deadline) -> None:
        try:
            await self._table.put(name, [_FORMAT, None], timeout_ms=deadline.left_ms())
        finally:
            self._items.invalidate(name)

    def _unwrap(self, name: str, value: object) -> bytes:
        match value:
            case [format, None] if format == _FORMAT:
                raise NotFound(f"the data of {name!r} was erased")
            case [format, bytes(wrapped)] if format == _FORMAT:
                return decrypt(self._wrapping_key, name, wrapped)
        raise MalformedRecord("key")
