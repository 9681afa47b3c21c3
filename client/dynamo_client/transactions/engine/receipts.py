"""Remembers committed tokens after their marks are gone.

Invariant: a committed token is in a mark of its primary or has a receipt, because the receipt is
written first. A lookup therefore reads the primary and then the receipt.
"""

from dynamo.util.durations import TTL_MS_MIN
from dynamo_client.transactions.engine.catalog import Catalog
from dynamo_client.transactions.storage import layout
from dynamo_client.transactions.storage.envelope import Envelope, Mark, pack, unpack
from dynamo_client.transactions.storage.port import Slot, Store

TOKEN_MS = 600_000
"""How long after its commit a token prevents a repetition."""


class Receipts:
    def __init__(self, store: Store, catalog: Catalog) -> None:
        self._store, self._catalog = store, catalog

    def find_in_marks(self, envelope: Envelope, token: bytes) -> bytes | None:
        """Return the fingerprint with which the token was committed, or None."""
        for mark in envelope.marks:
            if mark.token == token and self._left_ms(mark.time_ms) > 0:
                return mark.fingerprint
        return None

    async def find(self, token: bytes, deadline_ms: float) -> bytes | None:
        """Return the fingerprint on the token's receipt, or None."""
        slot = Slot(await self._catalog.find_shared(layout.TOKENS), token)
        payload = await self._store.get_row(slot, deadline_ms)
        if payload is None:
            return None
        time_ms, fingerprint = unpack(payload, tuple[int, bytes])
        return fingerprint if self._left_ms(time_ms) > 0 else None

    async def write(self, mark: Mark, deadline_ms: float) -> None:
        left_ms = self._left_ms(mark.time_ms)
        if mark.token and left_ms > 0:
            slot = Slot(await self._catalog.find_shared(layout.TOKENS), mark.token)
            rows = [(slot, pack((mark.time_ms, mark.fingerprint)))]
            await self._store.put_rows(rows, deadline_ms, left_ms + TTL_MS_MIN)

    def _left_ms(self, time_ms: int) -> int:
        return time_ms + TOKEN_MS - self._store.wall_ms()
