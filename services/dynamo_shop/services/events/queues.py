"""Queues with visibility timeouts, receive counts and dead letters.

    shop_queue          queue; message id -> message
    shop_dead_letter    `dead`; queue/message id -> message

Message ids sort by time. A receive is a compare-and-set, so one caller gets each attempt. A move
between the tables writes first and deletes second: a crash can repeat a message but not lose it.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import structlog

from dynamo_client import Conflict, StrongTable
from dynamo_protos.shop.events_pb2 import Event, QueueMessage, SettleMessageRequest
from dynamo_shop.domain.errors import FailedPrecondition, InvalidPageToken
from dynamo_shop.runtime.long_poll import Waiters
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.events.logic import TEXT_CHARS_MAX, as_value, from_value
from dynamo_shop.store.paging import parse_sort_key
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

QUEUES = TableSpec("shop_queue", "strong", {"ttl": "28d"})
DEAD_LETTERS = TableSpec("shop_dead_letter", "strong", {"ttl": "28d"})

WINDOW_MAX = 2_000
"""The oldest messages that a receive considers. Raising it lets receivers pass more hidden ones."""
MESSAGES_MAX = 100
"""Messages per response."""
RESPONSE_BYTES_MAX = 1_000_000
"""A response's messages end after this, to stay within gRPC's limit."""
VISIBILITY_MS, RECEIVES = 30_000, 10
BACKOFF_MS, LONGEST_BACKOFF_MS = 1_000, 300_000
WRITE_CONCURRENCY = 16
_DEAD = "dead"


class StoredMessage(NamedTuple):
    message: QueueMessage
    version: int


def message_id_of(topic: str, event: Event) -> str:
    """Derive the id from the event's place in its topic, so that repeats collapse."""
    return f"{event.at_ms:015}-{event.offset:015}-{topic}"


def select_heads(window: Sequence[StoredMessage]) -> list[StoredMessage]:
    """Return the oldest message of each key, and all that have no key."""
    heads: dict[object, StoredMessage] = {}
    for index, stored in enumerate(window):
        heads.setdefault(stored.message.event.key or index, stored)
    return list(heads.values())


class MessageQueues:
    def __init__(self, host: ServiceHost) -> None:
        self._queues = host.tables.strong(QUEUES.name)
        self._dead = host.tables.strong(DEAD_LETTERS.name)
        self._wall_ms, self.waiters = host.wall_ms, Waiters()

    async def add(self, queue: str, events: Mapping[str, Event], deadline: Deadline) -> None:
        """Store events by message id, each key's in order. An id that is present is left alone."""
        by_key: dict[str, list[str]] = {}
        for id, event in events.items():
            by_key.setdefault(event.key or id, []).append(id)

        async def add_in_order(ids: list[str]) -> None:
            for id in ids:
                message = QueueMessage(queue=queue, message_id=id, event=events[id])
                await self._replace(message, 0, deadline)

        await for_each(list(by_key.values()), add_in_order, WRITE_CONCURRENCY)
        self.waiters.notify(queue)

    async def peek(self, queue: str, deadline: Deadline) -> list[StoredMessage]:
        entries = self._queues.query(queue, limit=WINDOW_MAX, timeout_ms=deadline.left_ms())
        return [StoredMessage(from_value(QueueMessage, e.value), e.version) async for e in entries]

    async def receive(
        self,
        window: Sequence[StoredMessage],
        deadline: Deadline,
        limit: int = MESSAGES_MAX,
        visibility_ms: int = VISIBILITY_MS,
        receives: int = RECEIVES,
    ) -> list[QueueMessage]:
        """Take visible messages of a `peek`, except those that another caller takes first."""
        now_ms, received = self._wall_ms(), list[QueueMessage]()

        async def take(stored: StoredMessage) -> None:
            message = stored.message
            if message.receive_count >= receives:
                await self._move_to_dead_letters(stored, deadline)
                return
            message.receive_count += 1
            message.visible_ms = now_ms + visibility_ms
            if await self._replace(message, stored.version, deadline):
                received.append(message)

        due = [each for each in select_heads(window) if each.message.visible_ms <= now_ms][:limit]
        await for_each(
            due[: _count_fitting([each.message for each in due])], take, WRITE_CONCURRENCY
        )
        return sorted(received, key=lambda message: message.message_id)

    async def settle(self, request: SettleMessageRequest, deadline: Deadline) -> None:
        queue, id = request.queue, request.message_id
        while (
            item := await self._queues.get(queue, sort_key=id, timeout_ms=deadline.left_ms())
        ).found:
            message = from_value(QueueMessage, item.value)
            if message.receive_count != request.receive_count:
                problem = f"message {id!r} has receive count {message.receive_count}"
                raise FailedPrecondition(
                    "RECEIPT_EXPIRED", f"{problem}; use a longer visibility_ms"
                )
            if request.error:
                pause_ms = BACKOFF_MS << min(max(message.receive_count - 1, 0), 16)
                message.visible_ms = self._wall_ms() + min(pause_ms, LONGEST_BACKOFF_MS)
                message.error = request.error[:TEXT_CHARS_MAX]
                if await self._replace(message, item.version, deadline):
                    break
            elif await _delete(self._queues, queue, id, item.version, deadline):
                break
        self.waiters.notify(queue)

    async def list_dead(
        self, prefix: str, deadline: Deadline, page_token: str = ""
    ) -> tuple[list[StoredMessage], str]:
        """Return dead letters whose `queue/message id` starts with `prefix`, and the next token."""
        start, stop = max(prefix, f"{parse_sort_key(page_token)}\0"), f"{prefix}\x7f"
        if start >= stop:
            raise InvalidPageToken()
        entries = self._dead.query(
            _DEAD, start=start, stop=stop, limit=MESSAGES_MAX + 1, timeout_ms=deadline.left_ms()
        )
        found = [StoredMessage(from_value(QueueMessage, e.value), e.version) async for e in entries]
        page = found[: _count_fitting([each.message for each in found[:MESSAGES_MAX]])]
        if len(page) == len(found):
            return page, ""
        return page, f"{page[-1].message.queue}/{page[-1].message.message_id}"

    async def redrive(self, queue: str, message_id: str, deadline: Deadline) -> int:
        found, _ = await self.list_dead(f"{queue}/{message_id}", deadline)
        dead = [each for each in found if message_id in ("", each.message.message_id)]
        await self.add(queue, {each.message_id: each.event for each, _ in dead}, deadline)
        for message, version in dead:
            await _delete(self._dead, _DEAD, f"{queue}/{message.message_id}", version, deadline)
        return len(dead)

    async def _move_to_dead_letters(self, stored: StoredMessage, deadline: Deadline) -> None:
        queue, id = stored.message.queue, stored.message.message_id
        await self._dead.put(
            _DEAD, as_value(stored.message), sort_key=f"{queue}/{id}", timeout_ms=deadline.left_ms()
        )
        if await _delete(self._queues, queue, id, stored.version, deadline):
            structlog.get_logger().warning("dead letter", queue=queue, message=id)

    async def _replace(self, message: QueueMessage, version: int, deadline: Deadline) -> bool:
        with suppress(Conflict):
            await self._queues.put(
                message.queue,
                as_value(message),
                if_version=version,
                sort_key=message.message_id,
                timeout_ms=deadline.left_ms(),
            )
            return True
        return False


async def _delete(
    table: StrongTable, key: str, sort_key: str, version: int, deadline: Deadline
) -> bool:
    with suppress(Conflict):
        await table.delete(
            key, if_version=version, sort_key=sort_key, timeout_ms=deadline.left_ms()
        )
        return True
    return False


def _count_fitting(messages: Sequence[QueueMessage]) -> int:
    size = 0
    for count, message in enumerate(messages):
        if size > RESPONSE_BYTES_MAX:
            return count
        size += message.ByteSize()
    return len(messages)
