"""The blocking interface to `dynamo_client.batch_writer`."""

import os
import threading
from types import TracebackType
from typing import Generic, Self

from dynamo.codecs.codec import V
from dynamo_client import batch_writer
from dynamo_client._requests.handles import REMOVED
from dynamo_client._requests.ttl import Ttl
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.table import Key


class BatchWriter(Generic[V]):
    """Buffers writes within one `with`, from any threads; see `dynamo_client.BatchWriter`."""

    def __init__(self, caller: LoopThread, writer: batch_writer.BatchWriter[V]) -> None:
        self._caller, self._writer, self._lock = caller, writer, threading.RLock()
        self._pid = os.getpid()

    def put(self, key: Key, value: V, *, sort_key: Key = b"", ttl: Ttl = None) -> None:
        """Add a write, as for the table's `put`. Raises InvalidRequest at once if it is invalid."""
        self._submit(key, value, sort_key, ttl)

    def delete(self, key: Key, *, sort_key: Key = b"") -> None:
        """Add a delete."""
        self._submit(key, REMOVED, sort_key, None)

    def flush(self) -> None:
        """Send the buffered writes, and wait for them."""
        with self._lock:
            self._caller.wait(self._writer.flush)

    def __enter__(self) -> Self:
        self._writer._is_open = True
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._writer._is_open = False
        if self._pid != os.getpid():  # the buffered writes are the parent's
            return
        try:
            if not batch_writer.is_interrupt(error):
                with self._lock:
                    if self._writer._buffer:
                        self.flush()
        finally:
            self._writer._report_unsent()

    def _submit(self, key: Key, value: object, sort_key: Key, ttl: Ttl) -> None:
        self._caller.check()  # a forked child's writes would never be sent
        with self._lock:
            if self._writer._add(self._writer._encode(key, value, sort_key, ttl)):
                self.flush()
