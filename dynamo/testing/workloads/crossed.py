"""Short histories of puts, deletes and touches whose options are all crossed (`write_options`).

A client sends a few requests to two items of one partition key, and moves on to a new key.
`checkers.lifetimes` has the specification. Some requests have `w=1`, so the run must lose no disk.

Ids are those of real callers. A packed id keeps its stamp, and the Python client marks it as
retried from the second attempt on. An idempotency key gets a new stamp from the clock of each node
that receives it. The gRPC server marks every attempt whose id the caller chose.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from math import inf
from typing import Any, NamedTuple

from dynamo.config import ConflictRule, TableConfig
from dynamo.coordination.deadlines import AGE_CHECK_MIN_MS
from dynamo.coordination.writes.documents import SKEWS_MIN
from dynamo.crdt.entries import Change, Entry, Kind, Removal, encode_changes
from dynamo.messages.kv import FAILED, GET, PUT, Get, Put
from dynamo.messages.ttl import FOREVER_MS, KEEP_MS, TOUCH, Touch
from dynamo.model.hlc import HybridClock
from dynamo.model.pr import NO_PR
from dynamo.model.types import NodeId, TableId
from dynamo.records.codec import decode_record
from dynamo.records.expiry import align_expiries, expired_operations
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import Record
from dynamo.records.restamping import compute_value_stamp
from dynamo.testing.checkers.history import BLIND, Context
from dynamo.testing.checkers.lifetimes import ExpiringHistory, Extension, Lifetime
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import START_WALL_MS
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.client import (
    ATTEMPTS_MAX,
    CALLER_ERRORS,
    DEADLINE_MS,
    EARLY_TIMEOUT_MS,
    RETRY_MS,
    TIMEOUT_MS,
    Done,
)
from dynamo.testing.workloads.ttl import OFFSET_MS, TTL_SKEW_MS, TtlClient
from dynamo.testing.workloads.write_options import CALL_OPTIONS, HOUR_MS, WriteOptions, draw_options

_RULES: tuple[ConflictRule, ...] = ("siblings", "lww", "crdt")
CROSSED_TABLES = tuple(
    TableConfig(f"crossed-{at}", TableId(95 + at), 3, 2, 2, rule, sloppy=True, ttl=ttl)
    for at, (ttl, rule) in enumerate(product((None, "2s"), _RULES))
)
SORT_KEYS = (b"", b"second")
REQUESTS_MAX = 4
"""Per partition key."""
PAUSES_MS = (5.0, 5.0, 100.0, 100.0, 100.0, 1500.0)
LATE_MS = 2500.0
"""The longest delay of a late retry; by then, most values have expired and some are collected."""
CLOCKS_MS = 2 * OFFSET_MS
"""The largest difference between two clocks."""


class _Seen(NamedTuple):
    """A context. It certainly covers `context.seen`, and may cover the writes in `possibly`."""

    context: Context
    possibly: int


class _Request(NamedTuple):
    """One item's part of a call."""

    history: ExpiringHistory
    send: Callable[[NodeId, bool, float, Callable[[bool], None]], None]
    """Takes the coordinator, whether this is a retry, the timeout, and a callback for success."""


class CrossedClient(TtlClient):
    first_client = 1900

    def __init__(self, number: int, cluster: Cluster, counts: Counter[str], values: int) -> None:
        """Use `values` partition keys."""
        self.table = CROSSED_TABLES[number % len(CROSSED_TABLES)]
        super().__init__(number, cluster, counts, values)
        self._is_document = self.table.conflict_rule == "crdt"
        self._requests_left = self._late_retries = 0
        self._seen: defaultdict[str, list[_Seen]] = defaultdict(list)
        self._server_clocks: defaultdict[NodeId, HybridClock] = defaultdict(
            partial(HybridClock, TTL_SKEW_MS)
        )

    def is_done(self) -> bool:
        return super().is_done() and not self._late_retries

    def is_stored(self) -> bool:
        """Return whether a value with a short TTL is left, whose reaping could harm another."""
        stored = (data for history in self.histories for data in self._read_owners(history))
        return any(self._awaits_reaping(decode_record(data)) for data in stored if data)

    def _awaits_reaping(self, record: Record) -> bool:
        """A value that arrived stripped may be reaped only with a sibling that expires later."""
        soon_ms = self.clock.wall_ms() + HOUR_MS // 2
        if self._is_document:
            return bool(expired_operations(align_expiries(record), soon_ms))
        expired = expired_operations(record, soon_ms)
        expiring = {v.operation for v in record.values if v.payload} & record.expiries.keys()
        return bool(expired & expiring if expiring else expired)

    def next(self) -> None:
        self.world.at(self.rng.random() * self.rng.choice(PAUSES_MS), self._act)

    def _act(self) -> None:
        options = draw_options(self.rng)
        if not self._requests_left:
            self.values += 1
            if self.values > self._values_max:
                return
            table, key = self.table, f"{self.name} {self.values}".encode()
            for sort_key in self.rng.sample(SORT_KEYS, 2):
                self.histories.append(ExpiringHistory(table.id, table.conflict_rule, key, sort_key))
            self._requests_left = self.rng.randint(2, REQUESTS_MAX)
            options = options._replace(kind="put")
        self._requests_left -= 1
        history = self.histories[-1]
        if options.context == "read":
            self._get(history, options.r, partial(self._begin, history, options))
        else:
            self._begin(history, options)

    def _begin(self, history: ExpiringHistory, options: WriteOptions) -> None:
        """Send a call. A batch also covers the other item, with its own TTL, context and id."""
        parts = [(history, options)]
        if options.is_batch:
            shared = {name: getattr(options, name) for name in CALL_OPTIONS}
            parts.append((self.histories[-2], draw_options(self.rng)._replace(**shared)))
        prepare = self._prepare_touch if options.kind == "touch" else self._prepare_write
        requests = [prepare(*part) for part in parts]
        then = partial(self._get, history, self.table.n, self.next)
        self._send_attempt(requests, options, 0, "", then if self.rng.random() < 0.3 else self.next)

    def _send_attempt(
        self, requests: Sequence[_Request], options: WriteOptions, sent: int, last: str, then: Done
    ) -> None:
        """Send the call for the `sent + 1`-th time, and decide whether to repeat it."""
        node, results = self._choose_coordinator(requests[0].history, last), list[bool]()
        is_hedged = options.retry == "hedged" and not sent
        timeout_ms = self.rng.uniform(*EARLY_TIMEOUT_MS) if is_hedged else TIMEOUT_MS
        repeat = partial(self._send_attempt, requests, options, sent + 1, node)

        def on_result(is_acknowledged: bool) -> None:
            results.append(is_acknowledged)
            if len(results) < len(requests):
                return
            if options.retry == "late" and not sent:
                self._late_retries += 1
                self.world.at(self.rng.random() * LATE_MS, repeat, self._end_late_retry)
            is_unanswered = not all(results) or (options.retry == "always" and not sent)
            if is_unanswered and options.retry not in ("never", "late") and sent + 1 < ATTEMPTS_MAX:
                self.world.at(self.rng.random() * RETRY_MS, repeat, then)
            else:
                then()

        def begin() -> None:
            for request in requests:
                request.send(node, sent > 0, timeout_ms, on_result)

        self.send_batched(begin)

    def _end_late_retry(self) -> None:
        self._late_retries -= 1

    def _prepare_write(self, history: ExpiringHistory, options: WriteOptions) -> _Request:
        seen, now_ms = self._choose_context(history, options), self.world.now
        number, context = len(history.writes), seen.context
        payload = None if options.kind == "delete" else self._build_payload(number, options, seen)
        operation, key = self._operation(), b"request %d" % number
        if options.id == "key":
            operation = keyed_operation(0, key)
        ttl_ms = options.ttl_ms if payload is not None else 0
        lives_ms = self._measure_ttl_ms(ttl_ms)
        if options.is_absolute and ttl_ms > 0:
            ttl_ms = KEEP_MS - (START_WALL_MS + int(now_ms) + ttl_ms)
        write = history.invoke(operation, payload, context, now_ms)
        lifetime = Lifetime(write, self._find_earliest_ms(lives_ms))
        history.lifetimes.append(lifetime)
        history.maybe_replaced |= seen.possibly
        # Only the caller may mark an increment: a coordinator refuses a marked one that it lacks.
        is_marked = options.id != "packed" and not (self._is_document and options.is_increment)

        def send(
            node: NodeId, is_retry: bool, wait_ms: float, then: Callable[[bool], None]
        ) -> None:
            attempt = (
                keyed_operation(self._stamp_at(node), key) if options.id == "key" else operation
            )
            is_late = is_retry and options.retry == "late"
            lifetime.is_repeated_late |= is_late
            lifetime.stamps.append(compute_value_stamp(attempt, context.token))
            if payload is not None:
                lifetime.expires_by_ms = self._find_latest_ms(lives_ms)

            def on_response(response: Any) -> None:
                is_acknowledged = self._note(history, f"#{number} at {node}", response)
                if is_acknowledged and not is_late:  # it could overlap a read, which may miss it
                    self._record_write(history, lifetime, seen, options, response)
                then(is_acknowledged)

            written = context.token, payload, attempt, options.w, options.strict
            head = self._head_of(history, options.deadline_ms)
            put = Put._make((PUT, *head, *written, is_retry or is_marked, ttl_ms))
            self._calls.call(node, put, on_response, wait_ms)

        self._log(history, f"#{number} {payload!r} covers {context.seen:b}: {options}")
        return _Request(history, send)

    def _record_write(
        self,
        history: ExpiringHistory,
        lifetime: Lifetime,
        seen: _Seen,
        options: WriteOptions,
        response: Any,
    ) -> None:
        self._hybrid.observe(response.stamp, self.clock.wall_ms())
        lifetime.is_acknowledged = True
        lifetime.has_quorum |= (options.w or self.table.w) >= self.table.w
        bit = lifetime.write.bit
        # If a document's entry was replaced or folded, the context covers another one instead.
        possibly = (1 << len(history.writes)) - 1 if self._is_document else seen.possibly | bit
        self._save(history, response, bit, possibly)

    def _prepare_touch(self, history: ExpiringHistory, options: WriteOptions) -> _Request:
        ttl_ms = options.extension_ms or (0 if self.table.ttl_ms else HOUR_MS)
        lives_ms = self._measure_ttl_ms(ttl_ms)

        def send(
            node: NodeId, is_retry: bool, wait_ms: float, then: Callable[[bool], None]
        ) -> None:
            began_ms, until_ms = self.world.now, self._find_earliest_ms(lives_ms)
            applied_by_ms = self._find_latest_ms(0)
            history.extensions.append(
                Extension(began_ms, applied_by_ms, self._find_latest_ms(lives_ms))
            )
            is_late = is_retry and options.retry == "late"

            def on_response(response: Any) -> None:
                is_acknowledged = self._note(history, f"touch at {node}", response)
                if is_acknowledged and response.found and not is_late:
                    cutoff_ms = self.world.now + TTL_SKEW_MS
                    was_hinted = self._cluster.was_hinted(self.item(history))
                    history.record_touch(began_ms, cutoff_ms, until_ms, was_hinted=was_hinted)
                then(is_acknowledged)

            head = self._head_of(history, options.deadline_ms)
            touch = Touch._make((TOUCH, *head, ttl_ms, options.w, 0, b"", NO_PR))
            self._calls.call(node, touch, on_response, wait_ms)

        self._log(history, f"touch by {lives_ms} ms, w={options.w}, retry {options.retry}")
        return _Request(history, send)

    def _get(self, history: ExpiringHistory, r: int, then: Done) -> None:
        node, began_ms = self._choose_coordinator(history, ""), self.world.now

        def on_response(response: Any) -> None:
            if self._note(history, f"get with r={r} at {node}", response):
                now_ms, was_hinted = self.world.now, self._cluster.was_hinted(self.item(history))
                is_complete = r == self.table.n and not was_hinted
                found = history.check_read(
                    response.payloads, began_ms, now_ms, "a read", is_complete=is_complete
                )
                self._hybrid.observe(response.stamp, self.clock.wall_ms())
                self._save(history, response, found, found | history.select_maybe_expired(now_ms))
            then()

        get = Get._make((GET, *self._head_of(history, DEADLINE_MS), r, True, False, NO_PR))
        self._calls.call(node, get, on_response, TIMEOUT_MS)

    def _save(self, history: ExpiringHistory, response: Any, covered: int, possibly: int) -> None:
        """Keep a response's context. Folded increments and unrelated entries may outlive it."""
        if self._is_document:
            covered &= sum(w.bit for w in history.writes if b"element" in (w.payload or b""))
        context = Context(response.context or None, covered, response.stamp)
        self._seen[history.name].append(_Seen(context, possibly))

    def _choose_context(self, history: ExpiringHistory, options: WriteOptions) -> _Seen:
        received = self._seen[history.name]
        if options.context == "none" or not received:
            return _Seen(BLIND, 0)
        return received[-1] if options.context == "read" else self.rng.choice(received)

    def _build_payload(self, number: int, options: WriteOptions, seen: _Seen) -> bytes:
        """In a document, a change with a context also removes the elements that it covers."""
        if not self._is_document:
            return b"value %d" % number
        changes: list[Change] = [Removal(("tags",), Kind.SET, None)] if seen.context.token else []
        if options.is_increment:  # counted twice, it sets a bit that no write has
            return encode_changes([*changes, Entry(("n",), Kind.COUNTER, 4**number)])
        return encode_changes([*changes, Entry(("tags",), Kind.SET, b"element %d" % number)])

    def _stamp_at(self, node: NodeId) -> int:
        return self._server_clocks[node].next(self._cluster.machines[node].clock.wall_ms())

    def _head_of(self, history: ExpiringHistory, deadline_ms: int) -> tuple[Any, ...]:
        """Return the leading fields that Put, Get and Touch share. Epoch 0 matches any ring."""
        return self._calls.next_id(), deadline_ms, 0, history.table, history.key, history.sort_key

    def _measure_ttl_ms(self, requested_ms: int) -> float:
        ttl_ms = requested_ms or self.table.ttl_ms
        return inf if ttl_ms in (0, FOREVER_MS) else ttl_ms

    def _find_earliest_ms(self, ttl_ms: float) -> float:
        """Return how long a request sent now keeps a value. A document may restart early."""
        return self.world.now + ttl_ms - CLOCKS_MS - self._is_document * TTL_SKEW_MS

    def _find_latest_ms(self, ttl_ms: float) -> float:
        """Return the latest expiry that a request sent now can set. Documents round it up."""
        if self._is_document:
            ttl_ms = max(ttl_ms, SKEWS_MIN * TTL_SKEW_MS) * 65 / 64
        return self.world.now + DEADLINE_MS + AGE_CHECK_MIN_MS + ttl_ms + CLOCKS_MS

    def _note(self, history: ExpiringHistory, request: str, response: Any) -> bool:
        """Count and log a response, and return whether it is a success."""
        if response in (LOST, UNREACHABLE):
            result = response
        elif response.kind == FAILED:
            result = f"failed with code {response.code} {response.message}"
            if response.code in CALLER_ERRORS:
                raise Violation(f"{self.name} sent a valid request but received {response}")
        else:
            result = f"ok {getattr(response, 'payloads', getattr(response, 'found', ''))}"
        self._log(history, f"{request}: {result}")
        return self._record_response(response, "crossed request")

    def _log(self, history: ExpiringHistory, step: str) -> None:
        history.steps.append(f"{self.world.now:.1f} {step}")
        self.world.note(self.name, history.name, step)
