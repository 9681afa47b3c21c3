"""Publish and consume events. Without the peer `events`, nothing is published or delivered.

Delivery is at least once, so handlers must be idempotent, and their effect durable when they
return. If a handler raises, its event and later ones with the same key move to the queue
TOPIC.GROUP, from which they are retried until they become dead letters.
"""

import asyncio
import secrets
from asyncio import FIRST_COMPLETED
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

import structlog
from google.protobuf.message import Message

from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo_client import DynamoError
from dynamo_protos.shop import events_pb2, events_pb2_grpc, order_pb2
from dynamo_protos.shop.events_pb2 import Event
from dynamo_shop.domain.errors import PeerFailed, ShopError
from dynamo_shop.domain.settings import EVENT_PARTITIONS
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.priority import yield_to_foreground

PEER = "events"
ORDERS = "orders"
"""The topic of everything that happens to an order. The key is the order id."""
CLICKS = "clicks"
"""The topic of click events and experiment exposures. The key is the visitor id."""
VIEWS = "views"
"""The topic of batched product view counts."""

PACE_S = 0.5
"""Default pause after a batch. Raising it makes batches larger and cheaper, but later."""
PROMPT_PACE_S = 0.15
"""For the steps between confirmation and shipment."""
CATCH_UP_BATCHES = 32
"""A consumer that reads this many appends at once is behind, and does not pause."""
WAIT_MS, TIMEOUT_MS = 10_000, 5_000
RENEW_S = 3.5
"""How often a busy handler's lease is renewed. Must be well below the lease."""
RETRY_S, SETTING_POLL_S = 1.0, 10.0
KEY_CONCURRENCY = 32
"""Keys handled at once, which share the store's packets and disk syncs. Raising it lets a backlog
use more of a process's call slots."""

Handler = Callable[[Event], Awaitable[object]]
BatchHandler = Callable[[list[Event]], Awaitable[object]]


def build_event(
    kind: str,
    key: str,
    payload: Message | None = None,
    event_id: str = "",
    attributes: Mapping[str, str] | None = None,
) -> Event:
    return Event(
        event_id=event_id,
        key=key,
        kind=kind,
        payload=b"" if payload is None else payload.SerializeToString(),
        attributes=attributes,
        trace_parent=tracing.current_parent(),
    )


def read_order_change(event: Event) -> order_pb2.OrderChange:
    """Parse the payload of an `order.*` or `payment.*` event."""
    return order_pb2.OrderChange.FromString(event.payload)


async def publish(peers: Peers, topic: str, events: Sequence[Event], timeout_ms: float) -> None:
    """Return once the events are durable. Raises PeerFailed."""
    if events and not peers.missing(PEER):
        request = events_pb2.PublishRequest(topic=topic, events=events)
        await call_peer(
            peers.stub(PEER, events_pb2_grpc.EventsServiceStub).Publish, request, timeout_ms
        )


async def consume(
    host: ServiceHost,
    topic: str,
    group: str,
    handler: Handler,
    kinds: Sequence[str] = (),
    pace_s: float = PACE_S,
) -> None:
    """Pass each event to `handler` until cancelled: keys concurrently, and each key in order.

    Processes share the keys in as many parts as `events.partitions` says.
    """
    while True:
        total, member = host.flags.get(EVENT_PARTITIONS), secrets.token_hex(8)
        names = [f"{group}/{number}/{total}" for number in range(total)] if total > 1 else [group]
        consumers = (_Consumer(host.peers, topic, name, member, handler, None) for name in names)
        tasks = [asyncio.create_task(each.run(kinds, pace_s)) for each in consumers]
        try:
            while total == host.flags.get(EVENT_PARTITIONS):
                failed, _ = await asyncio.wait(
                    tasks, timeout=SETTING_POLL_S, return_when=FIRST_COMPLETED
                )
                for task in failed:
                    task.result()
        finally:
            await cancel_and_wait(*tasks)


async def consume_batches(
    host: ServiceHost,
    topic: str,
    group: str,
    handler: BatchHandler,
    kinds: Sequence[str] = (),
    pace_s: float = PACE_S,
) -> None:
    """Pass batches to `handler` until cancelled. A failed batch is repeated event by event.

    One process at a time gets all events, so the handler may track offsets.
    """
    member = secrets.token_hex(8)
    consumer = _Consumer(host.peers, topic, group, member, lambda e: handler([e]), handler)
    await consumer.run(kinds, pace_s)


class _Consumer:
    def __init__(
        self,
        peers: Peers,
        topic: str,
        group: str,
        member: str,
        one: Handler,
        many: BatchHandler | None,
    ) -> None:
        self._peers, self._one, self._many = peers, one, many
        self._stub = peers.stub(PEER, events_pb2_grpc.EventsServiceStub)
        self._names = topic, group, member
        self._name = f"{topic}.{group.partition('/')[0]}"

    async def run(self, kinds: Sequence[str], pace_s: float) -> None:
        if self._peers.missing(PEER):
            await asyncio.Event().wait()
        loop = asyncio.get_running_loop()
        request, check_s = self._build_request(kinds=kinds, wait_ms=WAIT_MS), 0.0
        while True:
            if loop.time() >= check_s:  # look for redriven messages
                request.backlog, check_s = 1, loop.time() + WAIT_MS / 1000 / 2
            try:
                response = await call_peer(self._stub.ReadGroup, request, WAIT_MS + TIMEOUT_MS)
            except PeerFailed as error:
                if error.code == "INVALID_ARGUMENT":
                    raise
                request.backlog = 1
                await asyncio.sleep(RETRY_S)
                continue
            started_s, advance = loop.time(), response.position - request.position
            del request.failed[:]
            if response.events or response.retries:
                request.failed.extend(await self._handle(response, advance >= CATCH_UP_BATCHES))
            request.position, request.backlog = response.position, response.backlog
            if 0 < advance < CATCH_UP_BATCHES:
                await asyncio.sleep(max(0, started_s + pace_s - loop.time()))

    async def _handle(self, response: events_pb2.ReadGroupResponse, is_behind: bool) -> list[Event]:
        """Return the new events that failed, or follow one that did."""
        renewing = asyncio.create_task(self._renew_lease())
        try:
            if not is_behind:
                await yield_to_foreground()
            failed = await self._handle_events(list(response.events))
            await for_each(response.retries, self._retry, KEY_CONCURRENCY)
        finally:
            renewing.cancel()
        return sorted(failed, key=lambda event: event.offset)

    async def _handle_events(self, events: list[Event]) -> list[Event]:
        if not events:
            return []
        if self._many:
            with tracing.batch_spans(f"{self._name} batch", (each.trace_parent for each in events)):
                if not await self._try(self._many(events)):
                    return []
        failed: list[Event] = []
        by_key: dict[object, list[Event]] = {}
        for event in events:
            # A batch handler may track offsets, so it gets all events in order.
            by_key.setdefault(None if self._many else event.key or event.offset, []).append(event)

        async def handle_in_order(run: list[Event]) -> None:
            blocked: set[str] = set()
            for event in run:
                if event.key in blocked or await self._handle_event(event):
                    failed.append(event)
                    blocked |= {event.key} - {""}

        await for_each(list(by_key.values()), handle_in_order, KEY_CONCURRENCY)
        return failed

    async def _retry(self, message: events_pb2.QueueMessage) -> None:
        request = events_pb2.SettleMessageRequest(
            queue=message.queue,
            message_id=message.message_id,
            receive_count=message.receive_count,
            error=await self._handle_event(message.event),
        )
        with suppress(PeerFailed):  # the message becomes visible again
            await call_peer(self._stub.SettleMessage, request, TIMEOUT_MS)

    async def _handle_event(self, event: Event) -> str:
        async def call() -> None:
            with tracing.span(f"{self._name} {event.kind}", event.trace_parent):
                await self._one(event)

        return await self._try(call())

    async def _try(self, handling: Awaitable[object]) -> str:
        """Return the handler's error, or an empty string."""
        try:
            await handling
        except (ShopError, DynamoError) as error:
            structlog.get_logger().info("event failed", group=self._name, why=str(error))
            return f"{type(error).__name__}: {error}"
        except Exception as error:
            structlog.get_logger().exception("event handler failed", group=self._name)
            return type(error).__name__
        return ""

    async def _renew_lease(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(PeerFailed):
                await call_peer(self._stub.ReadGroup, self._build_request(renew=True), TIMEOUT_MS)

    def _build_request(
        self, kinds: Sequence[str] = (), wait_ms: int = 0, renew: bool = False
    ) -> events_pb2.ReadGroupRequest:
        topic, group, member = self._names
        return events_pb2.ReadGroupRequest(
            topic=topic, group=group, member=member, kinds=kinds, wait_ms=wait_ms, renew=renew
        )
