"""Batch reads and writes, grouped into one message per node where possible.

Invariant: each item's result is one that a single operation could have returned
(design/requests.md#batches). An item that fails, or whose replicas disagree, falls back to a single
get or put. A put keeps its operation id.
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.coordination.reads.partial_answers import PARTIAL_RESPONSES
from dynamo.errors import (
    ERRORS,
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    OutcomeUnknown,
    ProtocolViolation,
    ValueTooLarge,
)
from dynamo.messages.batch import (
    BATCH_BYTES_MAX,
    BATCH_GET,
    BATCH_PUT,
    BatchWriteFields,
    split_into_messages,
)
from dynamo.messages.kv import PUT_RESPONSE, Failed, GetResponse, PutResponse, failure_of
from dynamo.messages.registry import parse
from dynamo.model.types import TableId
from dynamo.operations.bulk_pacer import weigh
from dynamo.operations.capacity import Capacity
from dynamo.operations.overload import OverloadBackoff
from dynamo.operations.refusals import DISK_FULL, Batch, Then, find_rule
from dynamo.operations.retries import MARGIN_MS, keep_open, mark_retry
from dynamo.records.restamping import may_restamp
from dynamo.util.tuples import has_types
from dynamo_client._cluster.router import Router
from dynamo_client._requests.arguments import as_context, as_flag, as_key, as_quorum
from dynamo_client._requests.batch.coordinators import choose_coordinators
from dynamo_client._requests.batch.fan_out import check_count, check_size
from dynamo_client._requests.batch.formats import RECORDS
from dynamo_client._requests.batch.items import (
    RESULTS_TOO_LARGE,
    BatchLocations,
    BatchRead,
    ReadResult,
)
from dynamo_client._requests.batch.scattered_read import UNREAD, UNRESOLVED, ScatteredRead
from dynamo_client._requests.batch.sub_batch import IN_FLIGHT_ITEMS_MAX, SubBatch, SubBatchSender
from dynamo_client._requests.batch.write import Write as Write
from dynamo_client._requests.coalescer import Coalescer
from dynamo_client._requests.handles import REMOVED, ItemLocation, Reads, TableHandle, TimeLimit
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.put_retries import has_lost_to_future, write_error
from dynamo_client._requests.read_results import resolve_record, resolve_response
from dynamo_client._requests.register_read import Outcome, read_in_slices
from dynamo_client._requests.stale_reads import DecidedBallots
from dynamo_client._requests.ttl import parse_ttl_ms
from dynamo_client.codecs import RAW, encode_value

RECENT_WRITE_MS: Final = 1000.0
"""For this long after the client wrote to a table, a batch at R = 1 reads each item's first owner.
Raising it costs up to N times the messages; lowering it makes missing one's own write likelier."""
_NO_OWNER: Final = Failure(Code.NOT_SERVING, "no owner is reachable")
_LOST_TO_FUTURE: Final = Failure(
    Code.WRITE_TOO_OLD, "the stored value has a future timestamp; write again", unknown=True
)
"""Sends a write on to `put`, which orders it after that value."""
_PUT_RESPONSE_TYPES: Final = (int, int, bytes, int, int)

WriteResult: TypeAlias = bytes | DynamoError
"""A write's new context or its error."""


class _BatchRequest(NamedTuple):
    """A batch for coordinators, before it is split by node."""

    kind: int
    places: BatchLocations
    items: list[Any]
    """The items in wire format."""
    sizes: list[int]
    options: tuple[Any, ...]
    """The message fields that follow the items."""
    deadline_ms: float


class BatchOperations(Operations):
    """Adds batches to the single-item operations."""

    def __init__(self, router: Router, reads: Reads) -> None:
        super().__init__(router, reads)
        self._in_flight = Capacity(IN_FLIGHT_ITEMS_MAX)
        self._sender = SubBatchSender(self._calls)
        self._decided = DecidedBallots()
        self.strong_puts = Coalescer(router.calls)

    def check_w(self, id: TableId, w: object) -> None:
        """Raise InvalidQuorum unless the table can be written with this W."""
        as_quorum("W", w, self.router.view.table_by_id(id))

    def check_keys(
        self, id: TableId, keys: Sequence[tuple[object, object]]
    ) -> list[tuple[bytes, bytes]]:
        """Return each (key, sort key) as bytes. Raises InvalidRequest."""
        limits = self.router.view.limits
        pairs = [
            (as_key(key), sort_key if type(sort_key) is bytes else as_key(sort_key))
            for key, sort_key in keys
        ]
        sizes, sort_sizes = [[*map(len, part)] for part in zip(*pairs, strict=True)] or ([1], [0])
        are_long = max(sizes) > limits.key_bytes_max or max(sort_sizes) > limits.sort_key_bytes_max
        if are_long or 0 in sizes:
            for key, sort_key in pairs:
                self.place(id, key, sort_key)  # raises KeyTooLarge
        return pairs

    async def get_batch(
        self,
        handle: TableHandle,
        keys: Sequence[tuple[object, object]],
        r: object,
        time_limit: TimeLimit,
    ) -> list[ReadResult]:
        """Return an item or error per (key, sort key). Raises InvalidRequest before sending."""
        check_count(len(keys))
        deadline_ms = time_limit.deadline_ms or self.deadline_ms(time_limit.timeout_ms)
        if not keys:
            return []
        if self._clock.may_have_paused(self._calls.now_ms()):
            await self.router.wait_for_clock(deadline_ms)
        places = self._locate_all(handle, keys)
        quorum = as_quorum("R", r, places.table)
        batch = BatchRead(handle, places, r, deadline_ms)
        if self._reads == "server" or handle.blocking_repair is not False:
            repair = as_flag("blocking_repair", handle.blocking_repair)
            await self._read_via_coordinators(batch, 0 if r is None else quorum, repair)
        elif self._read_locally(batch):
            await self._calls.pass_turn()
        else:
            bulk, read = self._bulk, partial(self._read_slice, batch)
            await bulk.read_batch(
                bulk.reads, handle.table, len(keys), deadline_ms, read, RECORDS.measure
            )
        unresolved = [index for index, found in enumerate(batch.found) if found is None]
        if unresolved:
            retries = [self._get_alone(batch, index) for index in unresolved]
            for index, found in zip(unresolved, await asyncio.gather(*retries), strict=True):
                batch.take(index, found, 0)
        return batch.found  # type: ignore[return-value]

    async def put_batch(
        self, handle: TableHandle, writes: Sequence[Write], w: object, time_limit: TimeLimit
    ) -> list[WriteResult]:
        """Return a new context or error per write. Raises InvalidRequest before sending."""
        check_count(len(writes))
        deadline_ms = time_limit.deadline_ms or self.deadline_ms(time_limit.timeout_ms)
        if not writes:
            return []
        if self._clock.may_have_paused(self._calls.now_ms()):
            await self.router.wait_for_clock(deadline_ms)
        puts = self._prepare_puts(handle, writes, w, deadline_ms)
        # Large values take several slots each, so at most BATCH_BYTES_MAX is in flight.
        slots = max(len(writes), sum(puts.sizes) * IN_FLIGHT_ITEMS_MAX // BATCH_BYTES_MAX)
        await self._acquire_slots(slots, deadline_ms)
        listeners: dict[int, SubBatch] = {}
        weights, send = [*map(weigh, puts.sizes)], partial(self._send_puts, puts, listeners)
        try:
            try:
                results = await self._bulk.run(self._bulk.writes, weights, deadline_ms, send)
            finally:
                self._in_flight.release(slots)

            async def finish(at: int) -> None:
                if at in listeners:
                    await self._take_late_response(puts, at, listeners[at], results)
                if type(results[at]) is not bytes:
                    results[at] = await self._put_alone(puts, at, results[at], w, writes[at].ttl)

            if failed := [at for at, result in enumerate(results) if type(result) is not bytes]:
                await asyncio.gather(*map(finish, failed))
        finally:
            for sub_batch in listeners.values():
                self._calls.drop(sub_batch)
        return results

    async def read_registers(
        self,
        id: TableId,
        keys: Sequence[tuple[object, object]],
        deadline_ms: float,
        allow_stale: bool,
    ) -> list[Outcome]:
        """Read strong items by (key, sort key) from their owners. Raises InvalidRequest.

        With `allow_stale`, one owner suffices if it still has what a majority had a moment ago.
        """
        places = self._locate_all(TableHandle(id, RAW), keys)
        if self._reads == "server":
            return [None] * len(keys)
        router, id, stored_keys = self.router, places.table.id, places.item_keys()
        if allow_stale:
            return await self._decided.read(router, id, stored_keys, deadline_ms)
        found: dict[int, Any] = {}
        if self.local_reads is not None:
            found = self.local_reads.read_batch(stored_keys, router.view.ring.epoch, True)
        if not found:
            return await read_in_slices(router, id, stored_keys, deadline_ms)
        if unread := [at for at in range(len(keys)) if at not in found]:
            rest = await read_in_slices(router, id, [stored_keys[at] for at in unread], deadline_ms)
            found.update(zip(unread, rest, strict=True))
        else:
            await self._calls.pass_turn()
        return [found[at] for at in range(len(keys))]

    # reading

    def _read_locally(self, batch: BatchRead) -> bool:
        """Resolve the items that a shared store has published; return whether that was all."""
        if self.local_reads is None:
            return False
        records = self.local_reads.read_batch(batch.keys, self.router.view.ring.epoch, False)
        self._resolve_items(batch, records.items())
        return len(records) == len(batch.keys)

    async def _read_slice(self, batch: BatchRead, start: int, end: int) -> list[Any]:
        """Resolve the items on which R owners agree, and return the outcomes for the pacer."""
        router, now_ms = self.router, self._calls.now_ms()
        indexes: Sequence[int] = range(start, end)
        if self.local_reads is not None:
            indexes = [at for at in indexes if batch.found[at] is None]
        table = router.view.table_by_id(batch.handle.table)  # it may have been altered since
        r = as_quorum("R", batch.r, table)
        keys = [*map(batch.keys.__getitem__, indexes)]
        partitions = [*map(batch.places.partitions.__getitem__, indexes)]
        outcomes: list[Any] = [UNRESOLVED] * (end - start)
        read = ScatteredRead(
            router, table, r, batch.deadline_ms, keys, partitions, outcomes.__setitem__
        )
        read.bytes_max = batch.bytes_left
        # A write with R + W <= N goes through the first owner, so that one has it soonest.
        if r == 1 and (written_ms := self._clock.written_ms.get(table.id)) is not None:
            read.prefers_first_owners = now_ms < written_ms + RECENT_WRITE_MS
        await self._calls.run(read, now_ms)
        await self._sender.wait_for_turn()
        self._resolve_items(batch, zip(indexes, outcomes, strict=False))
        return outcomes

    async def _coordinate_slice(self, gets: _BatchRequest, start: int, end: int) -> list[Any]:
        sub_batches = self._split_by_coordinator(gets, [*range(start, end)])
        results = await self._send_sub_batches(gets, sub_batches)
        return results[start:end]

    def _resolve_items(self, batch: BatchRead, outcomes: Iterable[tuple[int, Any]]) -> None:
        """Decode the agreed records, which follow their indexes."""
        router, table, codec = self.router, batch.places.table, batch.handle.codec
        for index, data in outcomes:
            if type(data) is bytes or data is None:
                try:
                    found = resolve_record(router, table, codec, batch.keys[index], data)
                except DynamoError as error:
                    batch.take(index, error, 0)
                else:
                    batch.take(index, found, 0 if data is None else len(data))
            elif data is not UNRESOLVED:
                batch.take(
                    index, ValueTooLarge(RESULTS_TOO_LARGE) if data is UNREAD else data.error(), 0
                )

    async def _read_via_coordinators(self, batch: BatchRead, quorum: int, repair: bool) -> None:
        body = (quorum, batch.handle.strict, repair, batch.handle.pr)
        items = batch.places.pairs
        gets = _BatchRequest(
            BATCH_GET, batch.places, items, [0] * len(items), body, batch.deadline_ms
        )
        await self._acquire_slots(len(items), batch.deadline_ms)
        try:
            bulk, read = self._bulk, partial(self._coordinate_slice, gets)
            results = await bulk.read_batch(
                bulk.reads,
                batch.handle.table,
                len(items),
                batch.deadline_ms,
                read,
                _count_value_bytes,
            )
        finally:
            self._in_flight.release(len(items))
        for index, raw in enumerate(results):
            response = _parse_response(raw, GetResponse)
            if isinstance(response, Failure):
                if response.code is Code.VALUE_TOO_LARGE:  # else it is read alone
                    batch.take(index, response.error(), 0)
                continue
            if response.kind in PARTIAL_RESPONSES:  # Alone, it also goes to the other owners.
                continue
            try:
                found: ReadResult = resolve_response(self.router, batch.handle.codec, response)
            except DynamoError as error:
                found = error
            batch.take(index, found, sum([len(payload) for payload in response.payloads]))

    async def _get_alone(self, batch: BatchRead, index: int) -> ReadResult:
        at, time_limit = batch.places.at(index), TimeLimit(0.0, batch.deadline_ms)
        try:
            return await self.get(batch.handle, at.key, at.sort_key, batch.r, time_limit)
        except DynamoError as error:
            return error

    # writing

    def _prepare_puts(
        self, handle: TableHandle, writes: Sequence[Write], w: object, deadline_ms: float
    ) -> _BatchRequest:
        """Validate and encode the writes, and give each an operation id."""
        places = self._locate_all(handle, [(write.key, write.sort_key) for write in writes])
        places.require_distinct()
        id, codec, clock, now_ms = places.table.id, handle.codec, self._clock, self._calls.now_ms()
        size_max = places.table.value_bytes_max or self.router.view.limits.value_bytes_max
        items: list[BatchWriteFields] = []
        sizes: list[int] = []
        for at, (_, value, context, _, ttl) in enumerate(writes):
            key, sort_key = places.pairs[at]
            payload = None if value is REMOVED else encode_value(codec, value)
            size = 0 if payload is None else len(payload)
            if size > size_max:
                self.check(places.at(at), payload)  # raises ValueTooLarge
            covered = as_context(context)
            operation = clock.operation(now_ms, 0, (id, key, sort_key))
            items.append((key, sort_key, covered, payload, operation, False, parse_ttl_ms(ttl)))
            sizes.append(size)
        check_size(sum(sizes))
        options = 0 if w is None else as_quorum("W", w, places.table), handle.strict
        return _BatchRequest(BATCH_PUT, places, items, sizes, options, deadline_ms)

    async def _send_puts(
        self, puts: _BatchRequest, listeners: dict[int, SubBatch], start: int, end: int
    ) -> list[Any]:
        """Return a context or failure per write of a slice, after at most one failover.

        `listeners` gets the first attempt of each write whose retry was too old, if it is open.
        """
        indexes = [*range(start, end)]
        sub_batches = self._split_by_coordinator(puts, indexes)
        for sub_batch in sub_batches:
            sub_batch.may_listen = True
        try:
            results = await self._send_sub_batches(puts, sub_batches)
            if failed := self._take_contexts(puts, indexes, results):
                too_old = await self._fail_over(puts, failed, results)
                for first in sub_batches:
                    if first.is_listening:
                        listeners.update(dict.fromkeys(too_old.intersection(first.items), first))
        finally:
            for sub_batch in sub_batches:
                if sub_batch.is_listening and sub_batch not in listeners.values():
                    self._calls.drop(sub_batch)
        return results[start:end]

    async def _fail_over(
        self, puts: _BatchRequest, failed: list[int], results: list[Any]
    ) -> set[int]:
        """Send the writes that another coordinator may accept again, and update their results.

        Return those that it refuses as too old.
        """
        lost = [at for at in failed if self._can_fail_over(puts.places.at(at), results[at])]
        if not lost:
            return set()
        for at in lost:
            puts.items[at] = mark_retry(puts.items[at], results[at].unknown)
        retries = self._split_by_coordinator(puts, lost)
        later = await self._send_sub_batches(puts, retries, ahead=True)
        refused = self._take_contexts(puts, lost, later)
        for at in lost:
            results[at] = keep_open(later[at], results[at].unknown)
        return {at for at in refused if may_restamp(later[at])}

    async def _take_late_response(
        self, puts: _BatchRequest, at: int, first: SubBatch, results: list[Any]
    ) -> None:
        response = await first.future
        if not isinstance(response, Failure):
            results[at] = response.answers[first.items.index(at)]
            self._take_contexts(puts, [at], results)

    def _can_fail_over(self, place: ItemLocation, failure: Failure) -> bool:
        """Whether a write goes to another coordinator with the rest of its batch."""
        batch = find_rule(failure).batch
        if batch is not Batch.TOGETHER_IF_ROOM:
            return batch is Batch.TOGETHER
        owners = self.router.owners(place.partition, place.table.serving)
        now_ms = self._calls.now_ms()
        return any(peer.link is not None and not peer.rejects_writes(now_ms) for peer in owners)

    def _take_contexts(
        self, puts: _BatchRequest, pending: list[int], results: list[Any]
    ) -> list[int]:
        """Replace each response with its context or failure; return the failed indexes."""
        places = puts.places
        id, clock, now_ms = places.table.id, self._clock, self._calls.now_ms()
        failed: list[int] = []
        for at in pending:
            response: tuple[Any, ...] = results[at]
            if (
                has_types(response, _PUT_RESPONSE_TYPES, _PUT_RESPONSE_TYPES)
                and response[0] == PUT_RESPONSE
            ):
                key, sort_key = places.pairs[at]
                clock.wrote((id, key, sort_key), response[3], now_ms)
                results[at] = response[2]
                if clock.items_ahead:
                    _, _, covered, _, operation, _, _ = puts.items[at]
                    if has_lost_to_future(self.router, places.at(at), operation, covered):
                        results[at] = _LOST_TO_FUTURE
            else:
                results[at] = _parse_response(response, PutResponse)
                failed.append(at)
        return failed

    async def _put_alone(
        self, puts: _BatchRequest, at: int, failure: Failure, w: object, ttl: Any
    ) -> WriteResult:
        """Retry a failed write as a single put with the same operation id."""
        place, deadline_ms = puts.places.at(at), puts.deadline_ms
        _, _, covered, payload, operation, _, _ = puts.items[at]
        is_final = not failure.unknown and issubclass(ERRORS[failure.code], InvalidRequest)
        rule = find_rule(failure)
        is_overloaded = rule.then is Then.WAIT_FOR_BUDGET
        if is_overloaded:
            is_final = not await self._wait_to_retry(OverloadBackoff(at), deadline_ms)
        elif rule is DISK_FULL:
            # Skipping a full disk adds no load, so it needs no retry budget.
            is_final = not (self._can_fail_over(place, failure) or self._calls.retries.spend())
        has_grace = failure.unknown and self.router.has_embedded_store()
        if is_final or (self.left_ms(deadline_ms) <= 0 and not has_grace):
            return write_error(failure, place, operation)
        handle = TableHandle(place.table.id, RAW, place.strict, ttl=ttl)
        time_limit, tried = TimeLimit(0.0, deadline_ms), (operation, failure.unknown)
        value = REMOVED if payload is None else payload
        try:
            context = await self.put(
                handle, place.key, place.sort_key, value, covered, w, time_limit, tried
            )
        except DynamoError as error:
            # A put that could not start, as on a closed client, says nothing about the batch.
            is_open = failure.unknown and not isinstance(error, OutcomeUnknown)
            return write_error(failure, place, operation) if is_open else error
        if is_overloaded:
            self._calls.retries.record_recovery()
        return context

    async def _wait_to_retry(self, backoff: OverloadBackoff, deadline_ms: float) -> bool:
        """Back off until the retry budget allows an attempt; return False at the deadline."""
        while not self._calls.retries.spend_or_probe(self._calls.now_ms()):
            # Another owner may have room, so one node's retry-after does not bind the item.
            pause_ms = backoff.next_pause_ms(0, self.left_ms(deadline_ms))
            if pause_ms is None or self._calls.failure is not None:
                return False
            await self._calls.sleep(pause_ms)
        return True

    # shared by reads and writes

    def _locate_all(
        self, handle: TableHandle, keys: Sequence[tuple[object, object]]
    ) -> BatchLocations:
        """Like `place` for many items, with the table and limits looked up once."""
        view = self.router.view
        table = view.table_by_id(handle.table)
        pairs = self.check_keys(table.id, keys)
        return BatchLocations(table, handle.strict, pairs, view.ring.partitions)

    async def _send_sub_batches(
        self, request: _BatchRequest, sub_batches: list[SubBatch], ahead: bool = False
    ) -> list[Any]:
        """Return raw responses or failures, by index in the batch."""
        answers = await self._sender.send_all(sub_batches, ahead)
        results: list[Any] = [_NO_OWNER] * len(request.items)
        for sub_batch, response in zip(sub_batches, answers, strict=True):
            has_failed = isinstance(response, Failure)
            for at, index in enumerate(sub_batch.items):
                results[index] = response if has_failed else response.answers[at]
        return results

    def _split_by_coordinator(self, request: _BatchRequest, pending: list[int]) -> list[SubBatch]:
        """Build the messages. An item without a reachable owner is in none."""
        kind, places, items, sizes, options, deadline_ms = request
        router, now_ms = self.router, self._calls.now_ms()
        table, to_write = places.table, kind == BATCH_PUT
        if router.view.region:  # the region may have changed since the first attempt
            table = router.view.tables.get(table.id, table)
        wan_ms = router.allow_for_wan_ms(table)
        quorum = options[0] or (table.w if to_write else table.r)
        by_peer = choose_coordinators(
            router, table, quorum, places.partitions, pending, to_write=to_write
        )
        left_ms = max(1, int(deadline_ms - now_ms - MARGIN_MS))
        head = (left_ms, router.view.ring.epoch, table.id)
        sub_batches: list[SubBatch] = []
        for peer, indexes in by_peer.items():
            for first, end in split_into_messages([sizes[index] for index in indexes]):
                chunk = indexes[first:end]
                body = (*head, tuple([items[index] for index in chunk]), *options)
                sub_batches.append(SubBatch(router, peer, kind, body, chunk, deadline_ms, wan_ms))
        return sub_batches

    async def _acquire_slots(self, items: int, deadline_ms: float) -> None:
        """Wait for in-flight capacity. Raises DeadlineExceeded."""
        if not await self._in_flight.acquire(items, self.left_ms(deadline_ms)):
            message = "timed out behind this client's other batches; send fewer at a time"
            raise Failure(Code.DEADLINE_EXCEEDED, message).error()


def _parse_response(response: Any, expected: type) -> Any:
    """Return an item's `expected` response, or its failure. Raises ProtocolViolation."""
    if isinstance(response, Failure):
        return response
    message = parse(response)
    if isinstance(message, Failed):
        return failure_of(message)
    if type(message) is not expected:
        raise ProtocolViolation(f"unexpected response of kind {message[0]}")
    return message


def _count_value_bytes(raw: Any) -> int:
    response = _parse_response(raw, GetResponse)
    return 0 if isinstance(response, Failure) else sum([len(each) for each in response.payloads])
