"""Consumer groups: a checkpoint and a lease each, and a queue for events that failed.

    shop_event_group    topic; group or partition -> position, member, lease expiry

Invariant: every event up to the stored position has been handled or is in the group's queue. The
lease only avoids duplicate work. It is taken when there is something to deliver, so an idle group
writes nothing.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from cachetools import LRUCache

from dynamo_client import Conflict
from dynamo_protos.shop.events_pb2 import Event, ReadGroupRequest, ReadGroupResponse
from dynamo_shop.domain.errors import MalformedRecord
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.events.log import TopicLog
from dynamo_shop.services.events.logic import EVENTS_MAX, matches_any
from dynamo_shop.services.events.partitions import (
    GroupPartition,
    merge_positions,
    parse_partition,
    should_take_over,
)
from dynamo_shop.services.events.queues import (
    RESPONSE_BYTES_MAX,
    MessageQueues,
    StoredMessage,
    message_id_of,
    select_heads,
)
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

GROUPS = TableSpec("shop_event_group", "strong")

LEASE_MS = 10_000
"""Raising it delays a takeover after a crash."""
CHECKPOINT_MS = 3_000
"""Least time between two writes of a group. Raising it repeats more events after a crash."""
BACKLOG_MAX = 500
"""With this many messages in its queue, a group's new events wait in the log."""
CACHED_GROUPS_MAX = 1024

_FORMAT = 1


class GroupState(NamedTuple):
    position: int = 0
    member: str = ""
    until_ms: int = 0
    version: int = 0


class ConsumerGroups:
    def __init__(self, host: ServiceHost, queues: MessageQueues) -> None:
        self._table, self._queues = host.tables.strong(GROUPS.name), queues
        self._wall_ms = host.wall_ms
        self._cache: LRUCache[tuple[str, str], GroupState] = LRUCache(CACHED_GROUPS_MAX)

    async def read(
        self, log: TopicLog, request: ReadGroupRequest, wait_ms: float, deadline: Deadline
    ) -> ReadGroupResponse:
        partition, until_ms = parse_partition(request.group), self._wall_ms() + wait_ms
        group = self._cache.get((request.topic, request.group))
        if group is None or (group.member != request.member and log.is_beyond(group.position)):
            group = await self._load(request, deadline)
        await self._divert(request, request.failed, deadline)
        position = max(group.position, request.position)
        may_have_failed = request.failed or request.backlog
        queued = await self._queues.peek(_name_queue(request), deadline) if may_have_failed else []
        window = [each for each in queued if partition.has(each.message.event)]
        is_full = len(queued) >= BACKLOG_MAX
        response = ReadGroupResponse(position=position, backlog=len(queued))
        is_unsaved = position > group.position
        if is_unsaved:
            save_ms = group.until_ms - LEASE_MS + CHECKPOINT_MS
            wait_ms = min(wait_ms, save_ms - self._wall_ms() + 2)
        has_work = request.renew or await self._wait(
            log, position, window, is_full, wait_ms, deadline
        )
        if not (has_work or is_unsaved):
            return response
        held = await self._hold(request, group, position, deadline)
        if held.member != request.member:
            await asyncio.sleep(max(0, min(held.until_ms, until_ms) - self._wall_ms()) / 1000)
        if request.member != held.member or request.member != group.member:
            response.backlog = 1  # the next call looks for another member's failures
        elif not request.renew:
            if not is_full:
                await self._add_events(log, request, window, response, deadline)
            response.retries.extend(await self._queues.receive(window, deadline))
        return response

    async def create(self, topic: str, name: str, position: int, deadline: Deadline) -> None:
        """Start a group at `position`, unless it exists."""
        with suppress(Conflict):
            value = [_FORMAT, position, "", 0]
            await self._table.put(
                topic, value, if_absent=True, sort_key=name, timeout_ms=deadline.left_ms()
            )

    async def read_positions(self, topic: str, deadline: Deadline) -> dict[str, int]:
        entries = self._table.query(topic, timeout_ms=deadline.left_ms())
        return _merge(
            {parse_partition(e.sort_key.decode()): _decode(e.value, 0) async for e in entries}
        )

    async def list_topics(self) -> set[str]:
        return {entry.key.decode() async for entry in self._table.scan()}

    async def _wait(
        self,
        log: TopicLog,
        position: int,
        window: Sequence[StoredMessage],
        is_full: bool,
        wait_ms: float,
        deadline: Deadline,
    ) -> bool:
        """Wait for new events or a due retry, and return whether there is either."""
        due_ms = min((each.message.visible_ms for each in select_heads(window)), default=None)
        if due_ms is not None:
            wait_ms = min(wait_ms, due_ms - self._wall_ms() + 1)
        if is_full:
            await asyncio.sleep(max(0, wait_ms) / 1000)
        elif await log.wait_beyond(position, wait_ms, deadline):
            return True
        return due_ms is not None and due_ms <= self._wall_ms()

    async def _hold(
        self, request: ReadGroupRequest, group: GroupState, position: int, deadline: Deadline
    ) -> GroupState:
        """Take or renew the lease and save the position, if that is due. Return the group."""
        now_ms = self._wall_ms()
        is_mine = group.member == request.member
        if now_ms < group.until_ms - (LEASE_MS - CHECKPOINT_MS if is_mine else 0):
            return group
        value = [_FORMAT, position, request.member, now_ms + LEASE_MS]
        try:
            version = await self._table.put(
                request.topic,
                value,
                if_version=group.version,
                sort_key=request.group,
                timeout_ms=deadline.left_ms(),
            )
        except Conflict as conflict:
            value, version = conflict.item.get(), conflict.item.version
        group = self._cache[request.topic, request.group] = _decode(value, version)
        return group

    async def _add_events(
        self,
        log: TopicLog,
        request: ReadGroupRequest,
        window: Sequence[StoredMessage],
        response: ReadGroupResponse,
        deadline: Deadline,
    ) -> None:
        """Add whole batches to the response. Events behind a failed one join it in the queue."""
        blocked = {each.message.event.key for each in window} - {""}
        kinds, size, partition = list(request.kinds), 0, parse_partition(request.group)
        events: list[Event] = []
        for batch in await log.read(response.position, deadline):
            own = filter(partition.has, batch.events)
            matching = [e for e in own if not kinds or matches_any(kinds, e.kind)]
            if size > RESPONSE_BYTES_MAX or len(events) + len(matching) > EVENTS_MAX:
                break
            events += matching
            response.position, size = batch.number, size + batch.size
        await self._divert(request, [e for e in events if e.key in blocked], deadline)
        response.events.extend(e for e in events if e.key not in blocked)

    async def _divert(
        self, request: ReadGroupRequest, events: Sequence[Event], deadline: Deadline
    ) -> None:
        if events:
            by_id = {message_id_of(request.topic, event): event for event in events}
            await self._queues.add(_name_queue(request), by_id, deadline)

    async def _load(self, request: ReadGroupRequest, deadline: Deadline) -> GroupState:
        """For a new member, skip what other partitions have passed, and end a lease to take."""
        own, now_ms = parse_partition(request.group), self._wall_ms()
        entries = self._table.query(request.topic, prefix=own.group, timeout_ms=deadline.left_ms())
        states = {
            parse_partition(e.sort_key.decode()): _decode(e.value, e.version) async for e in entries
        }
        group = states.get(own, GroupState())
        if group.member != request.member:
            group = group._replace(position=max(group.position, _merge(states).get(own.group, 0)))
            holders = {each: held.member for each, held in states.items() if held.until_ms > now_ms}
            if should_take_over(own, request.member, holders):
                group = group._replace(until_ms=0)
        self._cache[request.topic, request.group] = group
        return group


def _merge(states: Mapping[GroupPartition, GroupState]) -> dict[str, int]:
    return merge_positions({each: state.position for each, state in states.items()})


def _name_queue(request: ReadGroupRequest) -> str:
    """A group's partitions share one queue."""
    return f"{request.topic}.{parse_partition(request.group).group}"


def _decode(value: Any, version: int) -> GroupState:
    match value:
        case None:
            return GroupState()
        case [format, int(position), str(member), int(until_ms)] if format == _FORMAT:
            return GroupState(position, member, until_ms, version)
    raise MalformedRecord("consumer group")
