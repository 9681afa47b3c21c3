"""Reads of an embedded node's items in the application's threads.

Invariant: a result is what the node would have answered at some moment during the call. A read
changes none of the node's state and never pauses its loop, so the caller may be interrupted
anywhere. Whatever is unusual is declined, and the client then sends an ordinary request.

See design/clients.md#the-embedded-store.
"""

import asyncio
import os
from collections import defaultdict
from collections.abc import Callable
from typing import Self, cast

from dynamo.errors import DynamoError
from dynamo.messages.batch import REPLICA_GETS
from dynamo.messages.register_reads import REGISTER_GETS, VALUES, RegisterGets
from dynamo.model.types import ItemKey
from dynamo.ports import RecordStore
from dynamo.storage.engine import LogEngine
from dynamo.toolkit.process import real_time as time
from dynamo.wire.embedded import LocalReader, ReadDeclined
from dynamo_node.api.callers import build_caller
from dynamo_node.runtime.node import Node

COUNT_S = 0.25
"""How often the node adds the reads to its metrics and load report."""
UNCOUNTED_MAX = 100_000
"""Reads that wait for that. Further ones are declined."""


class NodeReader(LocalReader):
    """Serves within its context, which is entered on the node's loop."""

    def __init__(self, node: Node) -> None:
        assert isinstance(node.engine, LogEngine), "an embedded store is durable"
        self._node, self._engine = node, node.engine
        self._durable = cast(RecordStore, _DurableRecords(node.engine))
        self._uncounted: list[ItemKey] = []
        self._is_open = False

    def __enter__(self) -> Self:
        self._is_open = True
        self._count_reads()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_open = False
        self._timer.cancel()

    def read_record(self, key: ItemKey, epoch: int) -> bytes | None:
        try:
            record = self._engine.get_concurrently(key)
        except DynamoError:
            raise ReadDeclined from None
        self._confirm(key, epoch)
        return record

    def read_register(
        self, key: ItemKey, epoch: int, estimate_ms: Callable[[], int]
    ) -> tuple[bytes | None, int, int]:
        node, request = self._node, RegisterGets(REGISTER_GETS, 0, VALUES, (key,), epoch)
        kernel = node.kernel  # A past kernel's components are whole only while it is held.
        votes = kernel.components.direct_reads.read_votes(request, self._durable, node.wall_ms, [])
        if votes.ballots[0] is None:
            raise ReadDeclined
        self._confirm(key, epoch)
        return votes.payloads[0], votes.changes[0], votes.expiries[0]

    def _confirm(self, key: ItemKey, epoch: int) -> None:
        """Follows the read: a drop or a restore begins a new epoch before it changes any record."""
        node = self._node
        kernel = node.kernel  # held, as in `read_register`
        if (
            kernel.components.fence.is_active()
            or node.core.epoch != epoch
            or node.guard.is_active
            or node.failed.done()
            or not self._is_open
            or len(self._uncounted) >= UNCOUNTED_MAX
        ):
            raise ReadDeclined
        self._uncounted.append(key)

    def _count_reads(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(COUNT_S, self._count_reads)
        keys = self._uncounted.copy()
        del self._uncounted[: len(keys)]
        count_reads(self._node, os.getpid(), keys)


def count_reads(node: Node, pid: int, keys: list[ItemKey]) -> None:
    """Add a process's reads without a message to the metrics, the load report and the hot keys."""
    caller, by_table = build_caller("", f"python {pid}"), defaultdict[bytes, list[ItemKey]](list)
    for key in keys:
        by_table[key[2:6]].append(key)
    kernel, now_ms = node.kernel, time.monotonic() * 1000
    node.core.governor.record_requests(len(keys), 0.0, now_ms)
    for group in by_table.values():
        request = REPLICA_GETS, 0, 0, group
        kernel.state.metrics.replica_get_ok.observe(0.0, len(group))
        kernel.state.load.count(caller, [request], kernel.state.tables, 0.0, now_ms)
        kernel.sample_hot_keys(request, now_ms)


class _DurableRecords:
    """The store of a vote. A write may come at any moment, so it is checked after the read."""

    def __init__(self, engine: LogEngine) -> None:
        self._engine = engine

    def is_durable(self, key: ItemKey) -> bool:
        return True

    def get(self, key: ItemKey) -> bytes | None:
        try:
            record = self._engine.get_concurrently(key)
        except DynamoError:
            raise ReadDeclined from None
        if not self._engine.is_durable(key):
            raise ReadDeclined
        return record
