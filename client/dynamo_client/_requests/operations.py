"""The operations on one item, in bytes: what `Table` does after it has found its bytes.

Each checks what can be checked here, so that a caller's mistake costs no round trip, then makes
one call, or a few that are known to have had no effect. What a caller gives is an `object` until it
was looked at: a compiled function would meet anything else with a bare TypeError.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Literal, NamedTuple, TypeAlias, get_args

from dynamo.config import TableConfig
from dynamo.coordination.overload import is_transient_overload
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import (
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    KeyTooLarge,
    Unavailable,
    ValueTooLarge,
)
from dynamo.messages.kv import GET, OUTCOME_REQUEST, PUT, REPAIR_REQUEST
from dynamo.messages.query import QUERY, QUERY_KEYS, QueryResponse
from dynamo.messages.stream import WATCH, WATCH_RESPONSE, WatchResponse
from dynamo.messages.ttl import TOUCH
from dynamo.model.keys import item_key, parse_item_key, partition_of_key
from dynamo.model.ranges import KeyRange, RangeScan, query_of, scan_of
from dynamo.model.types import ItemKey, NodeId, OperationId, PartitionId, TableId
from dynamo.records.codec import decode_record, encode_context, payloads_of
from dynamo.records.operation_token import encode_operation
from dynamo.records.record import Record, highest_stamp, seen_by_reader
from dynamo.records.restamping import required_stamp, restamp
from dynamo.ring import partition_of, token_of
from dynamo.util.tuples import made
from dynamo_client._cluster.router import Router
from dynamo_client._requests.arguments import as_context, as_flag, as_key, as_quorum
from dynamo_client._requests.coordinated import Coordinated
from dynamo_client._requests.future_stamps import compute_value_stamp, raise_stamp
from dynamo_client._requests.key_locks import KeyLocks
from dynamo_client._requests.partial_decode import glance_at_all
from dynamo_client._requests.quorum_read import ReplicaRead
from dynamo_client._requests.single import Single
from dynamo_client._requests.ttl import ttl_ms_of
from dynamo_client.codecs import RAW, Codec, decoded, encoded
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.item import Context, Item

Reads = Literal["client", "server"]
"""Who asks the replicas for a get: the client itself, or a coordinating node."""

READS: tuple[Reads, ...] = get_args(Reads)

TIMEOUT_MS_MAX: Final = 86_400_000.0
"""A day: what waits longer is no operation."""

AHEAD_MS_MAX: Final = 128
"""How far a write's stamp is lifted, doubling from 1 ms, when a record's floor is above it."""

PAUSE_MS: Final = 20.0
"""Between two questions what became of a write."""

WATCH_MS: Final = 1000
"""A node waits so long for something to tell. Raising it: fewer questions where little is written;
lowering it: a node that hangs is noticed sooner."""
HEAR_MS: Final = 200
"""With so little time a node waits for nothing."""
LATE_MS: Final = 500
"""So much later may its answer come."""

REMOVED: Final = object()
"""Instead of a value: none."""


ALL_KEYS: Final = object()
"""Instead of a key: a scan."""


class Handle(NamedTuple):
    """A table as an application has opened it."""

    table: TableId
    codec: Codec
    strict: bool = False
    """Only owners count, also where the table is sloppy."""
    blocking_repair: Any = False
    """As a caller gave it: whether what a get finds is to be durable at W owners first."""
    once: bool = False
    """A write of which one attempt may have been applied is not sent again, but asked about."""
    ttl: Any = None
    """As a caller gave it: how long what is put lives (dynamo_client._requests.ttl)."""


class Within(NamedTuple):
    """How long an operation may take: from now on, or until a deadline unless that is zero."""

    timeout_ms: Any
    """As a caller gave it; looked at by `Operations.deadline_ms`."""
    deadline_ms: float = 0.0


Tried: TypeAlias = tuple[OperationId, bool]
"""A write that was begun before, and whether that may have been applied."""


class Place(NamedTuple):
    """An item, and where it lives."""

    table: TableConfig
    key: bytes
    sort_key: bytes
    partition: PartitionId
    strict: bool = False
    """Only its owners may count."""


class Wanted(NamedTuple):
    """Which items, in the order of their keys; as a caller gave it (`Any`, for a compiled
    tuple takes no `object`)."""

    key: Any = ALL_KEYS
    start: Any = b""
    stop: Any = None
    prefix: Any = b""
    reverse: Any = False
    after: Any = None
    """A cursor."""


class Operations:
    """Puts, gets, pages and outcomes over one router."""

    def __init__(self, router: Router, reads: Reads) -> None:
        self._router, self._calls, self._clock = router, router.calls, router.clock
        self._reads = reads
        self.turns = KeyLocks()

    def place(
        self, id: TableId, whose: object, whose_sort: object, *, strict: bool = False
    ) -> Place:
        """Where the item of a key and a sort key lives. Raises KeyTooLarge, InvalidRequest."""
        view = self._router.view
        key, sort_key = as_key(whose), as_key(whose_sort)
        limits = view.limits
        if not 0 < len(key) <= limits.key_bytes_max:
            raise KeyTooLarge(
                f"the key has {len(key)} bytes, it must have 1 to {limits.key_bytes_max}"
            )
        if len(sort_key) > limits.sort_key_bytes_max:
            most = limits.sort_key_bytes_max
            raise KeyTooLarge(f"the sort key has {len(sort_key)} bytes, at most {most}")
        partition = partition_of(token_of(id, key), view.ring.partitions)
        return made(Place, (view.table_by_id(id), key, sort_key, partition, strict))

    async def get(
        self, of: Handle, whose: object, whose_sort: object, r: object, within: Within
    ) -> Item:
        """What R replicas have of an item. Raises DynamoError."""
        place = self.place(of.table, whose, whose_sort, strict=of.strict)
        deadline_ms = within.deadline_ms or self.deadline_ms(within.timeout_ms)
        if self._reads == "server" or of.blocking_repair is not False:
            # Clients write no records: a repair that is waited for is a coordinator's.
            repair = as_flag("blocking_repair", of.blocking_repair)
            return await self._get_from_coordinator(place, of.codec, r, deadline_ms, repair)
        read = self._asked(place, r, deadline_ms)
        try:
            answer = await read.future
        except asyncio.CancelledError:
            self._calls.drop(read)
            raise
        if type(answer) is QuorumRead:
            return self._found(place, of.codec, read.key, answer)
        if answer.code is Code.WRONG_RING:
            # It changed meanwhile, and is asked about by the new one.
            return await self.get(of, whose, whose_sort, r, Within(0.0, deadline_ms))
        if answer.code is Code.QUORUM_NOT_REACHED and self._router.may_reach_anyone():
            # This client cannot reach R owners; perhaps a node can.
            return await self._get_from_coordinator(place, of.codec, r, deadline_ms)
        raise answer.error()

    async def put(
        self,
        of: Handle,
        whose: object,
        whose_sort: object,
        value: object,
        context: object,
        w: object,
        within: Within,
        tried: Tried | None = None,
    ) -> bytes:
        """The context after the write (of `REMOVED`: a delete); none where only its outcome could
        be learned. Raises DynamoError."""
        place = self.place(of.table, whose, whose_sort, strict=of.strict)
        payload = None if value is REMOVED else encoded(of.codec, value)
        deadline_ms = within.deadline_ms or self.deadline_ms(within.timeout_ms)
        self.check(place, payload)
        covered, ahead_ms = as_context(context), 0
        ttl_ms = 0 if of.ttl is None else ttl_ms_of(of.ttl)
        is_rewrite = False
        while True:
            if tried is None and self._clock.has_items_ahead():
                covered = self._order_after_future(place, covered)
            until_ms = deadline_ms
            if of.once:  # the rest is for finding out what became of it
                until_ms -= self.left_ms(deadline_ms) / 2
            call, operation = self._written(
                place, payload, covered, w, until_ms, ahead_ms, ttl_ms, tried, once=of.once
            )
            try:
                answer = await call.future
            except asyncio.CancelledError:
                self._calls.drop(call)
                raise
            if type(answer) is not Failure:
                after = self._acknowledged(place, answer, self._calls.now_ms())
                if is_rewrite or not self._lost_to_future(place, operation, covered):
                    return after
                is_rewrite, tried = True, None
                continue
            if of.once and answer.unknown:
                if await self._was_applied(place, operation, answer, deadline_ms):
                    return b""
                tried = None
                continue
            if of.once and is_transient_overload(answer):
                # Nothing was applied, so the time reserved for learning the outcome is free.
                pause_ms = max(float(answer.retry_after_ms), PAUSE_MS)
                if self.left_ms(deadline_ms) > 2 * pause_ms:
                    await asyncio.sleep(pause_ms / 1000)
                    continue
            if answer.code is not Code.WRITE_TOO_OLD or answer.unknown or ahead_ms > AHEAD_MS_MAX:
                raise write_error(answer, place, operation)
            # A record on which many write keeps only the newest ids; its floor is above our
            # stamp, nothing was done, and a newer stamp is a new chance.
            ahead_ms = 2 * ahead_ms or 1
            item = place.table.id, place.key, place.sort_key
            operation = self._clock.operation(self._calls.now_ms(), ahead_ms, item)
            tried = restamp(operation, required_stamp(answer.message)), False

    def walk(self, of: Handle, wanted: Wanted) -> RangeScan:
        """Where a query or a scan begins. Raises InvalidRequest."""
        view = self._router.view
        if type(wanted.reverse) is not bool:
            raise InvalidRequest(f"`reverse` is True or False, not {wanted.reverse!r}")
        if wanted.key is ALL_KEYS:
            walk = scan_of(of.table, view.ring.partitions)
        else:
            _, key, start, partition, _ = self.place(of.table, wanted.key, wanted.start)
            stop = None if wanted.stop is None else as_key(wanted.stop)
            prefix = self.place(of.table, wanted.key, wanted.prefix).sort_key
            walk = query_of(
                partition,
                of.table,
                key,
                start,
                stop,
                prefix,
                reverse=wanted.reverse,
                sort_key_bytes_max=view.limits.sort_key_bytes_max,
            )
        if wanted.after is None:
            return walk
        if type(wanted.after) is not bytes:
            raise InvalidRequest(f"a cursor is bytes, not {type(wanted.after).__name__}")
        return walk.resumed(wanted.after)

    async def page(
        self, of: Handle, span: KeyRange, limit: int, r: Any, within: Within
    ) -> QueryResponse:
        """The first items of a span, from a coordinator. Raises DynamoError."""
        table, partition = self._router.view.table_by_id(of.table), partition_of_key(span.after)
        deadline_ms = within.deadline_ms or self.deadline_ms(within.timeout_ms)
        quorum = as_quorum("R", r, table)
        place = Place(table, b"", b"", partition)
        done: QueryResponse = await self._coordinated(
            QUERY, (*span, limit, 0 if r is None else quorum), place, quorum, deadline_ms
        )
        self._clock.observe(done.stamp, self._calls.now_ms())
        return done

    async def keys(
        self, id: TableId, span: KeyRange, limit: int, deadline_ms: float
    ) -> QueryResponse:
        """Return a page of a strong table; some items may be unresolved. Raises DynamoError."""
        place = Place(self._router.view.table_by_id(id), b"", b"", partition_of_key(span.after))
        body, needed = (*span, limit), place.table.r
        done: QueryResponse = await self._coordinated(QUERY_KEYS, body, place, needed, deadline_ms)
        return done

    async def _was_applied(
        self, place: Place, operation: OperationId, failure: Failure, deadline_ms: float
    ) -> bool:
        """Whether a write was applied, or never will be. Raises OutcomeUnknown if nobody can tell
        in time."""
        while self.left_ms(deadline_ms) > PAUSE_MS:
            with suppress(Unavailable):
                state = await self.outcome(place, operation, deadline_ms)
                if state != "unknown":
                    return state == "applied"
            await asyncio.sleep(PAUSE_MS / 1000)
        raise write_error(failure, place, operation)

    async def changed(
        self, of: Handle, cursor: bytes, tried: list[NodeId], waits: bool
    ) -> WatchResponse:
        """Which items were written behind a cursor (empty: from now on), from a node that is not
        among `tried`: those that last had nothing to tell, for they may hear of nothing, and that
        did not answer. `waits`: if there are none yet, for some. Raises DynamoError."""
        self._calls.require_usable()
        peer = self._router.anyone(tried)
        if peer is None:
            tried.clear()
            peer = self._router.anyone()
        if peer is None:
            raise Failure(Code.NOT_SERVING, "no node can be asked").error()
        tried.append(peer.node)
        now_ms, wait_ms = self._calls.now_ms(), WATCH_MS if waits else HEAR_MS
        body, deadline_ms = (wait_ms, of.table, cursor), now_ms + wait_ms + LATE_MS
        call = Single(self._calls, peer, WATCH, WATCH_RESPONSE, deadline_ms, body, waits=True)
        answer = await self._calls.run(call, now_ms)
        if type(answer) is Failure:
            raise answer.error()
        told: WatchResponse = answer
        if told.keys:
            tried.remove(peer.node)
        return told

    async def current(self, of: Handle, key: ItemKey, within: Within) -> Item:
        """An item's bytes. No such read that begins later finds older ones. Raises DynamoError."""
        _, id, partition_key, sort_key = parse_item_key(key)
        table = self._router.view.table_by_id(id)
        r = max(table.r, table.r_whole)
        handle = of._replace(codec=RAW, blocking_repair=True)
        return await self.get(handle, partition_key, sort_key, r, within)

    async def touch(
        self, of: Handle, whose: object, whose_sort: object, w: object, within: Within
    ) -> bool:
        """Whether there was a value, which lives on for `of.ttl` at least. Raises DynamoError; what
        became of a touch that failed is not known."""
        place = self.place(of.table, whose, whose_sort)
        deadline_ms = within.deadline_ms or self.deadline_ms(within.timeout_ms)
        quorum = as_quorum("W", w, place.table)
        body = (place.table.id, place.key, place.sort_key, ttl_ms_of(of.ttl), quorum)
        try:
            answer = await self._coordinated(TOUCH, body, place, quorum, deadline_ms)
        except Unavailable as error:
            raise error.failure._replace(unknown=True).error() from None
        found: bool = answer.found
        return found

    async def outcome(self, place: Place, operation: OperationId, deadline_ms: float) -> str:
        """`applied`, `not applied` or `unknown`. Raises DynamoError."""
        body = (place.table.id, place.key, place.sort_key, operation)
        answer = await self._coordinated(OUTCOME_REQUEST, body, place, 1, deadline_ms)
        state: str = answer.state
        return state

    def deadline_ms(self, timeout_ms: object) -> float:
        """The deadline of an operation that begins now. Raises InvalidRequest, Closed."""
        known = isinstance(timeout_ms, int | float) and not isinstance(timeout_ms, bool)
        if not known or not 0 < timeout_ms <= TIMEOUT_MS_MAX:  # type: ignore[operator]
            most = f"at most {TIMEOUT_MS_MAX:.0f}"
            raise InvalidRequest(f"a timeout is ms above zero, {most}, not {timeout_ms!r}")
        self._calls.require_usable()
        return self._calls.now_ms() + float(timeout_ms)  # type: ignore[arg-type]

    def left_ms(self, deadline_ms: float) -> float:
        """How much of a deadline is left."""
        return deadline_ms - self._calls.now_ms()

    def _asked(self, place: Place, r: object, deadline_ms: float) -> ReplicaRead:
        """The replicas are asked for an item."""
        table, key, sort_key, partition, _ = place
        quorum, calls = as_quorum("R", r, table) + table.extra, self._calls
        calls.hedging.budget.earn()
        whole_key = item_key(partition, table.id, key, sort_key)
        read = ReplicaRead(self._router, whole_key, partition, table.n, quorum, deadline_ms)
        calls.begin(read, calls.now_ms())
        return read

    def _found(self, place: Place, codec: Codec, key: ItemKey, read: QuorumRead) -> Item:
        """What R replicas say: mostly the same, and mostly one value."""
        now_ms = self._calls.now_ms()
        wall_ms, rule = self._clock.wall_ms(now_ms), place.table.conflict_rule
        seen = None if rule == "crdt" else glance_at_all(read)
        if seen is not None:
            data, (payload, stamp, end) = seen
            self._clock.observe(stamp, now_ms)
            return item_of_one(codec, key, data, None if end <= wall_ms else payload)
        record, behind = read.merged(rule, self._router.view.window)
        if behind:
            self._ask_repair(place, key)
        self._clock.observe(highest_stamp(record), now_ms)
        payloads = payloads_of(record, rule, wall_ms)
        return item_of(codec, payloads, partial(_context_of, key, record))

    async def _get_from_coordinator(
        self, place: Place, codec: Codec, r: object, deadline_ms: float, repair: bool = False
    ) -> Item:
        """What a coordinator finds; `repair`: and has made durable at W owners."""
        quorum = as_quorum("R", r, place.table)
        asked_r = 0 if r is None else quorum  # the table may be altered before it is answered
        body = (place.table.id, place.key, place.sort_key, asked_r, place.strict, repair)
        answer = await self._coordinated(GET, body, place, quorum, deadline_ms)
        self._clock.observe(answer.stamp, self._calls.now_ms())
        return item_of(codec, answer.payloads, answer.context)

    def _written(
        self,
        place: Place,
        payload: bytes | None,
        covered: bytes | None,
        w: object,
        until_ms: float,
        ahead_ms: int,
        ttl_ms: int,
        tried: Tried | None,
        *,
        once: bool,
    ) -> tuple[Coordinated, OperationId]:
        """A coordinator is asked to write; the operation's id."""
        router, now_ms = self._router, self._calls.now_ms()
        table, key, sort_key, partition, strict = place
        quorum = as_quorum("W", w, table)
        if tried is None:
            tried = self._clock.operation(now_ms, ahead_ms, (table.id, key, sort_key)), False
        operation, is_open = tried
        asked_w = 0 if w is None else quorum
        body = (table.id, key, sort_key, covered, payload, operation, asked_w, strict)
        call = Coordinated(
            router, PUT, body, partition, table.n, until_ms, quorum, True, once, is_open, (ttl_ms,)
        )
        self._calls.begin(call, now_ms)
        return call, operation

    def _acknowledged(self, place: Place, done: Any, now_ms: float) -> bytes:
        """W replicas have it: the context after it."""
        table, key, sort_key, _, _ = place
        self._clock.wrote((table.id, key, sort_key), done.stamp, now_ms)
        context: bytes = done.context
        return context

    def _future_stamp(self, place: Place) -> int:
        item = place.table.id, place.key, place.sort_key
        return self._clock.future_stamp(item, self._calls.now_ms())

    def _order_after_future(self, place: Place, context: bytes | None) -> bytes | None:
        """Return the context with which a write follows the item's future stamp, if it has one."""
        stamp = self._future_stamp(place)
        if not stamp:
            return context
        key = item_key(place.partition, place.table.id, place.key, place.sort_key)
        return raise_stamp(key, context, stamp)

    def _lost_to_future(self, place: Place, operation: OperationId, context: bytes | None) -> bool:
        """Whether an acknowledged `lww` write lost to a value with a future stamp."""
        if not self._clock.has_items_ahead() or place.table.conflict_rule != "lww":
            return False
        stamp = self._future_stamp(place)
        return stamp > 0 and stamp > compute_value_stamp(operation, context)

    async def _coordinated(
        self, kind: int, body: tuple[Any, ...], place: Place, needed: int, deadline_ms: float
    ) -> Any:
        n, partition = place.table.n, place.partition
        call = Coordinated(self._router, kind, body, partition, n, deadline_ms, needed)
        answer = await self._calls.run(call, self._calls.now_ms())
        if type(answer) is Failure:
            raise answer.error()
        return answer

    def _ask_repair(self, place: Place, key: ItemKey) -> None:
        for peer in self._router.owners(place.partition, place.table.n):
            if peer.link is not None:
                peer.link.send((REPAIR_REQUEST, key))
                return

    async def asked(
        self,
        kind: int,
        place: Place,
        body: tuple[Any, ...],
        deadline_ms: float,
        *,
        is_write: bool = False,
        behind: tuple[Any, ...] = (),
    ) -> Any:
        """A coordinator's answer to a request on a strong item, or a Failure."""
        table, key, sort_key, partition, _ = place
        whole = (table.id, key, sort_key, *body)
        asked = partition, table.n, deadline_ms, table.w, is_write
        call = Coordinated(self._router, kind, whole, *asked, behind=behind)
        return await self._calls.run(call, self._calls.now_ms())

    def new_operation(self, ahead_ms: int) -> OperationId:
        """The id of a change; `ahead_ms` lifts it above those that an item has forgotten."""
        return self._clock.operation(self._calls.now_ms(), ahead_ms)

    def check(self, place: Place, payload: bytes | None) -> None:
        """Raise ValueTooLarge."""
        if payload is not None:
            most = place.table.value_bytes_max or self._router.view.limits.value_bytes_max
            if len(payload) > most:
                raise ValueTooLarge(f"the value has {len(payload)} bytes, at most {most}")


def item_of_one(codec: Codec, key: ItemKey, data: bytes, payload: bytes | None) -> Item:
    """What a record with one value shows. Raises CannotDecode."""
    values = [] if payload is None else [decoded(codec, payload)]
    return Item(values, partial(_context_of_bytes, key, data))


def item_of(codec: Codec, payloads: Sequence[bytes], context: Context) -> Item:
    """What was found, decoded. Raises CannotDecode."""
    return Item([decoded(codec, payload) for payload in payloads], context)


def _context_of(key: ItemKey, record: Record) -> bytes:
    return encode_context(key, seen_by_reader(record))


def _context_of_bytes(key: ItemKey, data: bytes) -> bytes:
    return _context_of(key, decode_record(data))


def write_error(failure: Failure, place: Place, operation: OperationId) -> DynamoError:
    """What a caller is told: that nothing was changed, or how to ask what was."""
    if not failure.unknown:
        return failure.error()
    token = encode_operation(place.table.id, place.key, place.sort_key, operation)
    return OutcomeUnknown(failure, token)
