"""Policies: small documents that staff edit and every request reads, such as a tax table.

Each is one protobuf message in a strong table. A process uses its parsed copy for MAX_AGE_S, and
for longer only while the store does not answer.
"""

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from dynamo_client import DynamoError, StrongItem, StrongTable, Unavailable
from dynamo_shop.domain.errors import FailedPrecondition, LimitExceeded
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.store.batches import require_success
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.util.cache import LastingCopy

MAX_AGE_S = 5.0
"""Raising it delays edits; lowering it adds strong reads."""
REFRESH_TIMEOUT_MS = 200
"""How long a request waits for the store before it uses the previous copy."""
POLICY_BYTES_MAX = 256 << 10
"""Raising it lengthens the pause in which a process parses an edited policy."""


class PolicyTable:
    """The policies of one table, whose copies are refreshed together by one request."""

    def __init__(self, table: StrongTable) -> None:
        self.table, self.keys = table, list[str]()
        self.copy = LastingCopy(self._load, MAX_AGE_S, Unavailable, REFRESH_TIMEOUT_MS)

    async def _load(self, timeout_ms: float) -> dict[str, StrongItem | DynamoError]:
        """One policy's error does not affect the others. An unavailable one keeps its copy."""
        results = await self.table.batch_get(self.keys, timeout_ms=timeout_ms)
        if not any(isinstance(each, StrongItem) for each in results):
            require_success(results)
        last = self.copy.last or {}
        return {
            key: last.get(key, result) if isinstance(result, Unavailable) else result
            for key, result in zip(self.keys, results, strict=True)
        }


class Policy[Document: Message, Parsed]:
    """`default` applies until the first edit. `parse` validates, raising InvalidArgument."""

    def __init__(
        self, source: PolicyTable, key: str, default: Document, parse: Callable[[Document], Parsed]
    ) -> None:
        self._table, self._copy = source.table, source.copy
        self._key, self._default, self._parse = key, default, parse
        self._parsed: tuple[int, Parsed] | None = None
        source.keys.append(key)

    async def get(self, timeout_ms: float) -> Parsed:
        """Return the cached copy. Raises DynamoError only if there has never been one."""
        item = (await self._copy.get(timeout_ms))[self._key]
        if isinstance(item, DynamoError):
            self._copy.invalidate()
            raise item
        if self._parsed is None or self._parsed[0] != item.version:
            self._parsed = item.version, self._parse(self._decode(item.get()))
        return self._parsed[1]

    async def read(self, timeout_ms: float) -> Document:
        """Return the stored document, bypassing the cache."""
        return self._decode((await self._table.get(self._key, timeout_ms=timeout_ms)).get())

    async def replace(self, document: Document, timeout_ms: float) -> Document:
        """Raises FailedPrecondition if the document has an `expected_sha256` that is outdated."""
        if expected := getattr(document, "expected_sha256", ""):
            document.ClearField("expected_sha256")

        def overwrite(stored: Document) -> None:
            if expected and expected != hash_message(stored) and stored != document:
                message = f"the {self._key} has changed; read it again"
                raise FailedPrecondition("VERSION_CHANGED", message)
            stored.CopyFrom(document)

        return await self.edit(overwrite, timeout_ms)

    async def edit(self, change: Callable[[Document], None], timeout_ms: float) -> Document:
        """Apply `change` by compare-and-set, unless the result is invalid or too large."""

        def apply(value: Any) -> list[Any]:
            document = self._decode(value)
            change(document)
            if (size := document.ByteSize()) > POLICY_BYTES_MAX:
                raise LimitExceeded(
                    f"the {self._key} would take {size:,} bytes; "
                    f"the limit is {POLICY_BYTES_MAX:,}, so remove some entries"
                )
            self._parse(document)
            return encode_message(document)

        try:
            item = await self._table.update(self._key, apply, timeout_ms=timeout_ms)
        finally:
            self._copy.invalidate()
        return self._decode(item.value)

    def _decode(self, value: Any) -> Document:
        stored = encode_message(self._default) if value is None else value
        return decode_message(type(self._default), stored)
