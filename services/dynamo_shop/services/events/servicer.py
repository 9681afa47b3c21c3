"""gRPC handlers for `shop.v1.EventsService`; see events.proto."""

import asyncio
import secrets
from contextlib import suppress
from itertools import count

from cachetools import LRUCache
from prometheus_client import Gauge

from dynamo_client import DynamoError
from dynamo_protos.shop import events_pb2, events_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument, ShopError
from dynamo_shop.domain.ids import check_id
from dynamo_shop.runtime.calls import poll_rpc, read_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.long_poll import limit_wait_ms
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.events import rules
from dynamo_shop.services.events.groups import GROUPS, ConsumerGroups
from dynamo_shop.services.events.log import EVENTS, TIMEOUT_MS, TopicLog
from dynamo_shop.services.events.logic import (
    EVENTS_MAX,
    OFFSETS_PER_BATCH,
    check_events,
    check_name,
    check_patterns,
    check_range,
    check_rule,
)
from dynamo_shop.services.events.partitions import parse_partition
from dynamo_shop.services.events.queues import (
    DEAD_LETTERS,
    MESSAGES_MAX,
    QUEUES,
    RECEIVES,
    VISIBILITY_MS,
    MessageQueues,
)
from dynamo_shop.util.concurrency import run_together
from dynamo_shop.util.deadline import Deadline

CACHED_TOPICS_MAX = 32
"""Topics whose tail a process keeps. Raising it uses more memory."""
LONGEST_VISIBILITY_MS = 12 * 3600 * 1000
METRICS_INTERVAL_S, TRIM_INTERVAL_S = 30.0, 600.0


class EventsService(events_pb2_grpc.EventsServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms, self._flags = host.calls, host.wall_ms, host.flags
        self._events = host.tables.strong(EVENTS.name)
        self._logs: LRUCache[str, TopicLog] = LRUCache(CACHED_TOPICS_MAX)
        self._queues = MessageQueues(host)
        self._groups, self._rules = (
            ConsumerGroups(host, self._queues),
            rules.RoutingRules(host, self._queues),
        )
        self._name, self._numbers = secrets.token_hex(8), count()
        self._dead_letters = Gauge(
            "shop_dead_letters",
            "Dead letters in all queues, counted up to 100.",
            registry=host.calls.metrics.registry,
        )

    @write_rpc
    async def Publish(
        self, request: events_pb2.PublishRequest, timeout_ms: float
    ) -> events_pb2.PublishResponse:
        log = self._open_log(request.topic)
        check_events(request.events)
        for event in request.events:
            event.event_id = event.event_id or self._new_id()
        with after_first_write():  # another call's append may include these events
            await log.append(request.events, Deadline(timeout_ms))
        return events_pb2.PublishResponse()

    @poll_rpc
    async def ReadGroup(
        self, request: events_pb2.ReadGroupRequest, timeout_ms: float
    ) -> events_pb2.ReadGroupResponse:
        log, deadline = self._open_log(request.topic), Deadline(timeout_ms)
        parse_partition(request.group)
        check_id("member", request.member)
        check_patterns("kinds", request.kinds)
        check_range("failed", len(request.failed), EVENTS_MAX)
        wait_ms = limit_wait_ms(request.wait_ms, timeout_ms)
        if not await log.has_position(request.position, deadline):
            message = f"position {request.position} is not in the topic; pass the last response's"
            raise InvalidArgument("position", message)
        return await self._groups.read(log, request, wait_ms, deadline)

    @read_rpc
    async def ListGroups(
        self, request: events_pb2.ListGroupsRequest, timeout_ms: float
    ) -> events_pb2.ListGroupsResponse:
        log, deadline = self._open_log(request.topic), Deadline(timeout_ms)
        positions = await self._groups.read_positions(request.topic, deadline)
        head = await log.find_head(deadline)
        return events_pb2.ListGroupsResponse(
            groups=[events_pb2.ConsumerGroup(group=g, lag=head - at) for g, at in positions.items()]
        )

    @write_rpc
    async def Enqueue(
        self, request: events_pb2.EnqueueRequest, timeout_ms: float
    ) -> events_pb2.EnqueueResponse:
        check_name("queue", request.queue)
        check_events(request.events)
        for event in request.events:
            event.at_ms = self._wall_ms()
        by_id = {self._new_id(): event for event in request.events}
        with after_first_write():
            await self._queues.add(request.queue, by_id, Deadline(timeout_ms))
        return events_pb2.EnqueueResponse()

    @poll_rpc
    async def ReceiveMessages(
        self, request: events_pb2.ReceiveMessagesRequest, timeout_ms: float
    ) -> events_pb2.QueueMessages:
        check_name("queue", request.queue)
        check_range("limit", request.limit, MESSAGES_MAX)
        check_range("visibility_ms", request.visibility_ms, LONGEST_VISIBILITY_MS)
        check_range("receives_max", request.receives_max, 1000)
        wait_ms, deadline = limit_wait_ms(request.wait_ms, timeout_ms), Deadline(timeout_ms)

        async def receive() -> list[events_pb2.QueueMessage]:
            return await self._queues.receive(
                await self._queues.peek(request.queue, deadline),
                deadline,
                request.limit or 10,
                request.visibility_ms or VISIBILITY_MS,
                request.receives_max or RECEIVES,
            )

        messages = await self._queues.waiters.poll(request.queue, receive, bool, wait_ms)
        return events_pb2.QueueMessages(messages=messages)

    @write_rpc
    async def SettleMessage(
        self, request: events_pb2.SettleMessageRequest, timeout_ms: float
    ) -> events_pb2.SettleMessageResponse:
        check_name("queue", request.queue)
        check_id("message_id", request.message_id)
        await self._queues.settle(request, Deadline(timeout_ms))
        return events_pb2.SettleMessageResponse()

    @read_rpc
    async def ListDeadLetters(
        self, request: events_pb2.ListDeadLettersRequest, timeout_ms: float
    ) -> events_pb2.QueueMessages:
        if request.queue:
            check_name("queue", request.queue)
        prefix = f"{request.queue}/" if request.queue else ""
        found, token = await self._queues.list_dead(
            prefix, Deadline(timeout_ms), request.page_token
        )
        messages = [each.message for each in found]
        return events_pb2.QueueMessages(messages=messages, next_page_token=token)

    @write_rpc
    async def Redrive(
        self, request: events_pb2.RedriveRequest, timeout_ms: float
    ) -> events_pb2.RedriveResponse:
        check_name("queue", request.queue)
        if request.message_id:
            check_id("message_id", request.message_id)
        with after_first_write():
            moved = self._queues.redrive(request.queue, request.message_id, Deadline(timeout_ms))
            return events_pb2.RedriveResponse(moved=await moved)

    @write_rpc
    async def PutRule(self, rule: events_pb2.EventRule, timeout_ms: float) -> events_pb2.EventRule:
        check_rule(rule)
        deadline = Deadline(timeout_ms)
        head = await self._open_log(rule.topic).find_head(deadline)
        rule.after_offset = (head + 1) * OFFSETS_PER_BATCH - 1
        await self._groups.create(rule.topic, rules.GROUP, head, deadline)
        await self._rules.replace(rule.rule_id, rule, deadline.left_ms())
        return rule

    @write_rpc
    async def DeleteRule(
        self, request: events_pb2.DeleteRuleRequest, timeout_ms: float
    ) -> events_pb2.DeleteRuleResponse:
        check_id("rule_id", request.rule_id)
        await self._rules.replace(request.rule_id, None, timeout_ms)
        return events_pb2.DeleteRuleResponse()

    @read_rpc
    async def ListRules(
        self, request: events_pb2.ListRulesRequest, timeout_ms: float
    ) -> events_pb2.ListRulesResponse:
        return events_pb2.ListRulesResponse(rules=await self._rules.load(timeout_ms))

    async def work(self) -> None:
        """Apply the rules, delete old events and count dead letters."""
        await run_together(self._rules.route(), self._trim_topics(), self._count_dead_letters())

    async def _trim_topics(self) -> None:
        while True:
            await asyncio.sleep(TRIM_INTERVAL_S)
            with suppress(DynamoError, ShopError):
                for topic in sorted(await self._groups.list_topics() | set(self._logs)):
                    positions = await self._groups.read_positions(topic, Deadline(TIMEOUT_MS))
                    await self._open_log(topic).trim(min(positions.values(), default=10**12))

    async def _count_dead_letters(self) -> None:
        while True:
            with suppress(DynamoError, ShopError):
                found, _ = await self._queues.list_dead("", Deadline(TIMEOUT_MS))
                self._dead_letters.set(len(found))
            await asyncio.sleep(METRICS_INTERVAL_S)

    def _open_log(self, topic: str) -> TopicLog:
        check_name("topic", topic)
        if topic not in self._logs:
            self._logs[topic] = TopicLog(self._events, topic, self._wall_ms, self._flags)
        return self._logs[topic]

    def _new_id(self) -> str:
        return f"{self._wall_ms():015}-{next(self._numbers):015}-{self._name}"


SERVICE = Service(
    name="events",
    grpc_names=("shop.v1.EventsService",),
    uses=("events",),
    make=EventsService,
    register=events_pb2_grpc.add_EventsServiceServicer_to_server,
    tables=(EVENTS, GROUPS, QUEUES, DEAD_LETTERS, rules.RULES),
    work=EventsService.work,
)
