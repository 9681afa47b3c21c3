"""Reads of an embedded store that need no message. Any thread may read.

See design/clients.md#the-embedded-store.
"""

from collections.abc import Callable
from typing import Any, Final

from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.model.types import ItemKey
from dynamo.wire.embedded import LocalReader, ReadDeclined
from dynamo_client._cluster.router import Router

DECLINED: Final = object()
"""The result of a read that must be sent to the node."""


class LocalReads:
    def __init__(
        self, router: Router, find_reader: Callable[[], LocalReader | None], is_shared: bool
    ) -> None:
        self._calls, self._clock = router.calls, router.clock
        self._find_reader = find_reader
        self.is_shared = is_shared
        """Whether the reader has only recent answers. It then declines often, but never blocks."""

    def read(self, key: ItemKey, epoch: int, is_strong: bool) -> Any:
        """Return what a `LocalReader` does, or DECLINED. The key's table exists at `epoch`."""
        reader, calls = self._find_reader(), self._calls
        if reader is None or calls.failure is not None or not self._clock.is_steady(calls.now_ms()):
            return DECLINED
        try:
            if is_strong:
                return reader.read_register(key, epoch, self._estimate_ms)
            return reader.read_record(key, epoch)
        except ReadDeclined:
            return DECLINED

    def read_batch(self, keys: list[ItemKey], epoch: int, is_strong: bool) -> dict[int, Any]:
        """Return the results that a shared store has, by index, up to about BATCH_BYTES_MAX."""
        results: dict[int, Any] = {}
        size = 0
        for index, key in enumerate(keys if self.is_shared else []):
            found = self.read(key, epoch, is_strong)
            if found is not DECLINED:
                results[index] = found
                size += len((found[0] if is_strong else found) or b"")
                if size > BATCH_BYTES_MAX:
                    break
        return results

    def _estimate_ms(self) -> int:
        return self._clock.wall_ms(self._calls.now_ms())


def create_local_reads(router: Router) -> LocalReads | None:
    """Return None unless the store is embedded, and with tracing, whose spans need a call."""
    embedded = router.links.embedded
    if embedded is None or embedded.find_reader is None or router.calls.tracer is not None:
        return None
    return LocalReads(router, embedded.find_reader, embedded.is_shared)
