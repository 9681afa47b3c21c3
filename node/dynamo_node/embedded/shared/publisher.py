"""Keep a shared store's memory of answers in step with its node.

Invariant: an answer is read from the store when it is published, and is durable then. Every change
of a record passes `LogEngine.on_write`. A new epoch, policy or restore fence empties the memory.

These reads still go to the node:

- the first read of an item after a write or a table change;
- reads of items over 64 KiB;
- reads of a strong item in the last second before it expires;
- queries and scans.

All reads go to the node in these cases:

- The connection uses `reads="server"` or tracing.
- Any table has a rate limit, or a restore is running.
- The system is not Linux.
- The node and your process run different releases of dynamo-kv.

The node does not see reads from shared memory, so each process reports them to the node: four times
a second while it reads, and when it closes the store. These reads then appear in the metrics, the
load report and the list of hot keys, with a latency of zero.

See design/clients.md#the-embedded-store.
"""

import asyncio
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, Self

import msgspec

from dynamo.coordination.item_requests import MALFORMED
from dynamo.errors import DynamoError
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET, REPLICA_GETS
from dynamo.messages.kv import REPLICA_GET
from dynamo.messages.register_reads import REGISTER_GETS, VALUES, RegisterGets
from dynamo.messages.registry import parse
from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey
from dynamo.repair.backup.restore import FENCED
from dynamo.security.replication import POLICY
from dynamo.storage.engine import LogEngine
from dynamo_node.embedded.reader import count_reads
from dynamo_node.embedded.shared.answers import UNREPORTED_BYTES_MAX, AnswerWriter
from dynamo_node.runtime.node import Node

_READS: Final = (REPLICA_GET, REPLICA_GETS, REGISTER_GETS)
_decode_report: Final = msgspec.msgpack.Decoder(tuple[int, list[ItemKey]]).decode


class AnswerPublisher:
    """Publishes what clients read, within its context, which is entered on the node's loop."""

    def __init__(self, node: Node) -> None:
        """Raises OSError."""
        assert isinstance(node.engine, LogEngine), "an embedded store is durable"
        self._node, self._engine, self._on_epoch = node, node.engine, node.core.on_epoch
        self._writer = AnswerWriter()
        self._reports, self._reporters = socket.socketpair(type=socket.SOCK_DGRAM)
        self._reports.setblocking(False)
        self.descriptors = self._writer.descriptor, self._reporters.fileno()
        """What an `AnswerReader` needs."""

    def __enter__(self) -> Self:
        self._engine.on_write, self._node.core.on_epoch = self._withdraw, self._begin_epoch
        self._node.on_requests = self._publish
        asyncio.get_running_loop().add_reader(self._reports, self._count_report)
        return self

    def __exit__(self, *_: object) -> None:
        self._writer.close()
        self._engine.on_write, self._node.core.on_epoch = None, self._on_epoch
        self._node.on_requests = None
        asyncio.get_running_loop().remove_reader(self._reports)
        self._reports.close()
        self._reporters.close()

    def _withdraw(self, key: bytes | str) -> None:
        if isinstance(key, bytes):
            self._writer.withdraw(key)
        elif key in (POLICY, FENCED):
            self._writer.clear()

    def _begin_epoch(self) -> None:
        self._writer.clear()
        self._on_epoch()

    def _publish(self, requests: Sequence[Any]) -> None:
        for raw in requests:
            try:
                if raw[0] in _READS:
                    self._publish_items(parse(raw))
            except (DynamoError, *MALFORMED):
                return  # The request itself has met that error.

    def _publish_items(self, request: Any) -> None:
        kernel, is_strong = self._node.kernel, request.kind == REGISTER_GETS
        if self._node.guard.is_active or kernel.components.fence.is_active():
            return  # The node must see each read, to limit or refuse it.
        keys: Sequence[ItemKey] = (request.key,) if request.kind == REPLICA_GET else request.keys
        if len(keys) > 1:  # A pass over many items must not pay for answers that nobody reads.
            mark = self._writer.mark
            keys = [key for key in keys if mark(register_key(key) if is_strong else key)]
        tables = kernel.state.tables
        if keys := [key for key in keys if int.from_bytes(key[2:6]) in tables]:
            (self._publish_registers if is_strong else self._publish_records)(keys)

    def _publish_records(self, keys: Sequence[ItemKey]) -> None:
        engine, epoch, size = self._engine, self._node.core.epoch, 0
        for key in keys:
            if size <= BYTES_AT_ONCE_TARGET and engine.is_durable(key):
                record = engine.get(key)
                size += len(record or b"")
                self._writer.publish((key, epoch, record, 0, 0))

    def _publish_registers(self, keys: Sequence[ItemKey]) -> None:
        node, epoch = self._node, self._node.core.epoch
        request = RegisterGets(REGISTER_GETS, 0, VALUES, tuple(keys), epoch)
        reads = node.kernel.components.direct_reads
        votes = reads.read_votes(request, self._engine, node.wall_ms, [])
        for at, ballot in enumerate(votes.ballots):
            if ballot is not None:
                answer = votes.payloads[at], votes.changes[at], votes.expiries[at]
                self._writer.publish((register_key(keys[at]), epoch, *answer))

    def _count_report(self) -> None:
        with suppress(OSError, msgspec.DecodeError):
            # Each thread of a client can add a key beyond the bound.
            pid, keys = _decode_report(self._reports.recv(16 * UNREPORTED_BYTES_MAX))
            count_reads(self._node, pid, keys)
