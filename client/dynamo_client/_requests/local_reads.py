"""Reads of a node in this process, which need no message (decision 350). Any thread may read."""

from collections.abc import Callable
from typing import Any, Final

from dynamo.model.types import ItemKey
from dynamo.wire.in_process import LocalReader, ReadDeclined
from dynamo_client._cluster.router import Router

DECLINED: Final = object()
"""The result of a read that must be sent to the node."""


class LocalReads:
    def __init__(self, router: Router, find_reader: Callable[[], LocalReader | None]) -> None:
        self._calls, self._clock = router.calls, router.clock
        self._find_reader = find_reader

    def read(self, key: ItemKey, epoch: int, is_strong: bool) -> Any:
        """Return what a `LocalReader` does, or DECLINED. The key's table exists at `epoch`."""
        reader, calls = self._find_reader(), self._calls
        if reader is None or calls.failure is not None or not self._clock.is_steady(calls.now_ms()):
            return DECLINED
        try:
            return reader.read_register(key, epoch) if is_strong else reader.read_record(key, epoch)
        except ReadDeclined:
            return DECLINED


def create_local_reads(router: Router) -> LocalReads | None:
    """Return None for a node in another process, and with tracing, whose spans need a call."""
    embedded = router.links.embedded
    if embedded is None or embedded.find_reader is None or router.calls.tracer is not None:
        return None
    return LocalReads(router, embedded.find_reader)
