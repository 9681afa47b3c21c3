"""Write any number of items to a table, a batch at a time.

Invariant: one batch is in flight at most, and has one write for each item. An item's last write
therefore wins. A write leaves the buffer only when it has succeeded or has been reported.
"""

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from types import TracebackType
from typing import Any, Generic, Protocol, Self

from dynamo.codecs.codec import V
from dynamo.errors import DynamoError, InvalidRequest
from dynamo_client._requests.arguments import as_timeout_ms
from dynamo_client._requests.batch.write import Write
from dynamo_client._requests.handles import REMOVED
from dynamo_client._requests.ttl import KEEP, Ttl, parse_ttl_ms
from dynamo_client.transfer.latest_writes import Failures, write_latest

BUFFERED_WRITES_MAX, BUFFERED_BYTES_MAX = 500, 4 << 20
"""When a batch is sent. Raising them saves round trips; lowering them saves memory."""

_GREEN_INTERRUPTS = {
    ("greenlet", "GreenletExit"),
    ("gevent.timeout", "Timeout"),
    ("eventlet.timeout", "Timeout"),
}
"""The exceptions that cancel a green thread, by name because their packages are optional."""


class WritesFailed(DynamoError):
    """A `BatchWriter` gave up on some writes. `errors` has each one's error by (key, sort key)."""

    kind = "writes failed"

    def __init__(self, table: str, errors: Failures) -> None:
        (key, _), first = next(iter(errors.items()))
        super().__init__(f"failed writes to {table}: {len(errors)}; that of {key!r:.100}: {first}")
        self.errors, self.__cause__ = errors, first


class BatchTable(Protocol):
    """The part of a table that a writer uses. A delete is a write of the value REMOVED."""

    name: str

    def _encode_write(self, write: Write[Any]) -> Write[Any]:
        """Return the write with its keys and value as bytes. It is safe in any thread."""

    async def _replace_batch(self, writes: list[Write[Any]], timeout_ms: float) -> Sequence[object]:
        """Replace distinct items with encoded writes; return a result or an error for each."""


class BatchWriter(Generic[V]):
    """Buffers writes within one `async with`, and sends them in batches. It is no transaction.

    A write replaces the stored item, with any siblings, and an item's last write wins. A call that
    sends a batch raises WritesFailed for the writes that retries did not complete; the writer
    stays usable. Leaving the block sends the rest, also after an error, `sys.exit` or the closing
    of a generator. After Ctrl-C or a cancellation, it logs a warning with their number instead.
    """

    def __init__(self, table: BatchTable, timeout_ms: float) -> None:
        """Raises InvalidRequest."""
        self._table, self._timeout_ms = table, as_timeout_ms(timeout_ms)
        self._buffer: list[Write[Any]] = []
        self._bytes = 0
        self._is_open = False
        self._sending = asyncio.Lock()

    async def put(
        self, key: str | bytes, value: V, *, sort_key: str | bytes = b"", ttl: Ttl = None
    ) -> None:
        """Add a write, as for the table's `put`. Raises InvalidRequest at once if it is invalid."""
        await self._submit(self._encode(key, value, sort_key, ttl))

    async def delete(self, key: str | bytes, *, sort_key: str | bytes = b"") -> None:
        """Add a delete."""
        await self._submit(self._encode(key, REMOVED, sort_key, None))

    async def flush(self) -> None:
        """Send the buffered writes, and wait for them."""
        async with self._sending:
            await self._send()

    async def __aenter__(self) -> Self:
        self._is_open = True
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._is_open = False
        try:
            if not is_interrupt(error):
                await self.flush()
        finally:
            self._report_unsent()

    def _report_unsent(self) -> None:
        if self._buffer:
            logging.getLogger("dynamo_client").warning(
                "A batch writer of %s was stopped, and its last %d writes may not have been stored",
                self._table.name,
                len(self._buffer),
            )

    def _encode(self, key: object, value: object, sort_key: object, ttl: Ttl) -> Write[Any]:
        if not self._is_open:  # nothing would send the last batch
            raise InvalidRequest("a batch writer takes writes only inside its `with` statement")
        if ttl == KEEP:
            raise InvalidRequest("a batch writer cannot keep an expiry; call the table's put")
        parse_ttl_ms(ttl)
        return self._table._encode_write(Write(key, value, None, sort_key, ttl))

    def _add(self, write: Write[Any]) -> bool:
        """Return whether the buffer is now full."""
        self._buffer.append(write)
        self._bytes += 0 if write.value is REMOVED else len(write.value)
        return len(self._buffer) >= BUFFERED_WRITES_MAX or self._bytes >= BUFFERED_BYTES_MAX

    async def _submit(self, write: Write[Any]) -> None:
        async with self._sending:
            if self._add(write):
                await self._send()

    async def _send(self) -> None:
        batch, size = self._buffer.copy(), self._bytes
        send = partial(self._table._replace_batch, timeout_ms=self._timeout_ms)
        failures = await write_latest(batch, send, self._timeout_ms)
        del self._buffer[: len(batch)]  # an interrupted blocking caller may have added more
        self._bytes -= size
        if failures:
            raise WritesFailed(self._table.name, failures)


def is_interrupt(error: BaseException | None) -> bool:
    """Return whether the error asks the program to stop without further waiting."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_interrupt, error.exceptions))
    names = {(kind.__module__, kind.__name__) for kind in type(error).__mro__}
    is_green = not names.isdisjoint(_GREEN_INTERRUPTS)
    return is_green or isinstance(error, KeyboardInterrupt | asyncio.CancelledError)
