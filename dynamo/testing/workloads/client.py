"""A simulated client that records each operation in the history and checks each read.

It retries more aggressively than the real client: after any failure, through a random coordinator,
and sometimes before the deadline. If the outcome stays unknown, it sends an outcome request.

Every attempt of a write has the same identity, payload and context. Some writes are also
duplicated, as by a hedging client or a proxy: the copy is not marked as a retry.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.writes.outcomes import APPLIED, NOT_APPLIED
from dynamo.crdt.changes import increments_counter
from dynamo.errors import Code
from dynamo.messages.kv import (
    FAILED,
    GET,
    GET_RESPONSE,
    OUTCOME_REQUEST,
    OUTCOME_RESPONSE,
    PUT,
    PUT_RESPONSE,
    REPAIR_REQUEST,
    REPLICA_GET,
    Get,
    OutcomeRequest,
    Put,
    RepairRequest,
    ReplicaGet,
)
from dynamo.messages.query import QUERY, QUERY_RESPONSE, Query, QueryResponse
from dynamo.messages.stream import WATCH, WATCH_RESPONSE, Watch, WatchResponse
from dynamo.model.effective_tables import see_from
from dynamo.model.hlc import HybridClock
from dynamo.model.keys import partition_of_key
from dynamo.model.placements import list_counts
from dynamo.model.ranges import KeyRange
from dynamo.model.types import ItemKey, NodeId, OperationId, TableId
from dynamo.records.codec import encode_context, live_payloads
from dynamo.records.idempotency import bind_request, is_keyed, keyed_operation
from dynamo.records.record import RetryWindow, operation_id, reader_context
from dynamo.ring.joint import Rings
from dynamo.testing.checkers.guarantees import check_read
from dynamo.testing.checkers.history import Context, KeyHistory, Read, Write
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls
from dynamo.testing.workloads.replica_read import ReplicaRead

DEADLINE_MS = 300
TIMEOUT_MS = 350.0
ATTEMPTS_MAX = 4
RETRY_MS = 20.0
DUPLICATE_AFTER_MS = (0.0, 0.0, 2.0, 150.0)
"""Upper bounds of a duplicate's delay: hedges, and replays after the response."""
EARLY_TIMEOUT_MS = (0.1, 4.0)
OWNER_SHARE, OWNER_SHARE_ON_RETRY = 0.9, 0.6
"""The probability of choosing an owner as coordinator; other nodes forward or act as fallbacks."""
CALLER_ERRORS = (
    Code.UNKNOWN_TABLE,
    Code.KEY_TOO_LARGE,
    Code.VALUE_TOO_LARGE,
    Code.INVALID_CONTEXT,
    Code.INVALID_QUORUM,
)
"""Errors that a correct client never receives."""

Done = Callable[[], None]


class Client:
    """One client session."""

    def __init__(
        self,
        cluster: Cluster,
        number: int,
        counts: Counter[str],
        early_outcomes: float = 0.0,
        duplicates: float = 0.0,
    ) -> None:
        """`early_outcomes` and `duplicates` are fractions of writes; see `ScenarioConfig`."""
        self._duplicates = duplicates
        self.name, self.number = f"c{number}", number
        self.world, self._cluster = cluster.world, cluster
        self.rng = cluster.world.rng(f"client {number}")
        self.clock = WallClock(cluster.world, self.rng.uniform(-40, 40))
        self._hybrid = HybridClock(cluster.config.timing.skew_ms_max)
        self._calls = Calls(cluster, self.name)
        self._session, self._sequence, self._early_outcomes = number, 0, early_outcomes
        self._rings = Rings(cluster.ring)
        self._region = cluster.network.regions.get(self.name, "")
        self._tables = {t.id: t for t in cluster.first.schema.effective_tables(self._region)}
        self.counts = counts
        """Operations by their outcome, shared by all clients."""
        limits = cluster.config.limits
        self.sort_key_bytes_max = limits.sort_key_bytes_max
        self._window = RetryWindow(limits.operations_max, limits.retry_window_ms)

    def send_batched(self, begin: Done) -> None:
        """Send the requests that `begin` makes as batches."""
        self._calls.send_batched(begin)

    def send_in_one_frame(self, begin: Done) -> None:
        """Send the requests that `begin` makes to one node, in one frame."""
        self._calls.send_in_one_frame(begin)

    # writes

    def write(
        self,
        history: KeyHistory,
        payload: bytes | None,
        context: Context,
        then: Callable[[Context | None], None],
    ) -> Write:
        """Put, or delete if `payload` is None. `then` gets the new context, or None on failure."""
        stamp = self._hybrid.next(self.clock.wall_ms())
        self._sequence += 1
        operation = operation_id(stamp, self._session, self._sequence)
        is_duplicated = bool(self._duplicates) and self.rng.random() < self._duplicates
        # A hint may keep an unmarked increment for longer than a record remembers its id.
        needs_key = history.sloppy and history.rule == "crdt"
        if is_duplicated and (needs_key or self.rng.random() < 0.5):
            operation = bind_request(keyed_operation(stamp, operation), payload or b"")
        write = history.invoke(operation, payload, context, self.world.now)
        self.world.note(self.name, "begins", write, "replacing", bin(context.seen))
        self._attempt(write, context, then, "")
        if is_duplicated:
            write.duplicated = True
            write.uncertain += 1
            delay_ms = self.rng.random() * self.rng.choice(DUPLICATE_AFTER_MS)
            self.world.at(delay_ms, self._send_duplicate, write, context)
        return write

    def _send_duplicate(self, write: Write, context: Context) -> None:
        def on_response(response: Any) -> None:
            if response not in (LOST, UNREACHABLE) and response.kind == PUT_RESPONSE:
                self.counts["duplicate acknowledged"] += 1
                if write.status == "not applied":
                    raise Violation(f"a duplicate of {write} was acknowledged")

        put = self._build_put(write, context, retried=False)
        self._calls.call(self._choose_coordinator(write.key, ""), put, on_response, TIMEOUT_MS)

    def _build_put(self, write: Write, context: Context, *, retried: bool) -> Put:
        history, operation = write.key, write.operation
        # The checkers assume one stamp per write wherever stamps decide the order.
        if is_keyed(operation) and (
            history.rule == "siblings" or increments_counter(write.payload or b"")
        ):
            stamp = self._hybrid.next(self.clock.wall_ms())
            operation = OperationId(stamp.to_bytes(8, "big") + operation[8:])
        return Put(
            kind=PUT,
            id=self._calls.next_id(),
            deadline_ms=DEADLINE_MS,
            epoch=self._rings.epoch,
            table=TableId(history.table),
            key=history.key,
            sort_key=history.sort_key,
            context=context.token,
            payload=write.payload,
            operation=operation,
            w=0,
            retried=retried,
        )

    def _attempt(
        self,
        write: Write,
        context: Context,
        then: Callable[[Context | None], None],
        last: str,
    ) -> None:
        """Send one attempt through a coordinator other than `last`."""
        history = write.key
        node = self._choose_coordinator(history, last)
        put = self._build_put(write, context, retried=write.uncertain > 0)
        write.attempts += 1
        write.uncertain += 1
        region = self._find_serving_region(history, node)

        def on_response(response: Any) -> None:
            if response not in (LOST, UNREACHABLE) and response.kind == PUT_RESPONSE:
                self._acknowledged(write, response, then, region)
                return
            if self._is_definite_failure(response):
                write.uncertain -= 1
            self._maybe_refresh_ring(response)
            if write.attempts < ATTEMPTS_MAX and not is_early:
                delay = RETRY_MS * self.rng.random()
                self.world.at(delay, self._attempt, write, context, then, node)
            else:
                self._give_up(write, then)

        is_early = self.rng.random() < self._early_outcomes
        timeout_ms = self.rng.uniform(*EARLY_TIMEOUT_MS) if is_early else self._draw_timeout_ms()
        self._calls.call(node, put, on_response, timeout_ms)

    def _acknowledged(
        self, write: Write, response: Any, then: Callable[[Context | None], None], region: str
    ) -> None:
        self._hybrid.observe(response.stamp, self.clock.wall_ms())
        write.client_notified = True
        write.key.acknowledge(write, self.world.now, region)
        self._count(write, "acknowledged")
        self.world.note(self.name, "completes", write)
        then(Context(response.context, write.replaces | write.bit, response.stamp))

    def _give_up(self, write: Write, then: Callable[[Context | None], None]) -> None:
        self.world.note(self.name, "gives up", write)
        if not write.uncertain:
            write.key.deny(write, self.world.now)
            self._count(write, "not applied")
            then(None)
            return
        write.key.doubt(write, self.world.now)
        self._count(write, "unknown")
        self.request_outcome(write, lambda: then(None))

    def _draw_timeout_ms(self) -> float:
        """Usually wait past the deadline; sometimes abandon an attempt that is still running."""
        return TIMEOUT_MS if self.rng.random() < 0.85 else self.rng.uniform(5, 60)

    def _is_definite_failure(self, response: Any) -> bool:
        """Return whether a failed attempt definitely had no effect."""
        if response == LOST:
            return False
        if response == UNREACHABLE:
            return True
        assert response.kind == FAILED, f"a put was answered by {response}"
        self.counts[f"refused {Code(response.code).name.lower()}"] += 1
        if response.code in CALLER_ERRORS:
            raise Violation(f"{self.name} sent a valid request but received {response}")
        return not response.unknown

    def request_outcome(self, write: Write, then: Done) -> None:
        """Request the outcome of a write and record it in the history."""
        history = write.key
        request = OutcomeRequest(
            OUTCOME_REQUEST,
            self._calls.next_id(),
            DEADLINE_MS,
            self._rings.epoch,
            TableId(history.table),
            history.key,
            history.sort_key,
            write.operation,
        )

        def on_response(response: Any) -> None:
            state = "lost"
            if response not in (LOST, UNREACHABLE) and response.kind == OUTCOME_RESPONSE:
                state = response.state
                if state == APPLIED and write.status == "unknown":
                    history.acknowledge(write, self.world.now)
                elif state == NOT_APPLIED and write.status == "unknown":
                    history.deny(write, self.world.now)
            self._maybe_refresh_ring(response)
            self.counts[f"outcome {state}"] += 1
            self.world.note(self.name, "outcome of", write, "is", state)
            then()

        self._calls.call(self._choose_coordinator(history, ""), request, on_response, TIMEOUT_MS)

    # reads

    def read(
        self,
        history: KeyHistory,
        then: Callable[[Context | None], None],
        r: int = 0,
        node: NodeId | None = None,
        blocking: bool = False,
    ) -> None:
        """Read through a coordinator. `then` gets the context, or None on failure."""
        node = node or self._choose_coordinator(history, "")
        read = history.begin_read(self.world.now, self._find_serving_region(history, node))
        get = Get(
            GET,
            self._calls.next_id(),
            DEADLINE_MS,
            self._rings.epoch,
            TableId(history.table),
            history.key,
            history.sort_key,
            r,
            blocking_repair=blocking,
        )
        kind = "blocking get" if blocking else "get"

        def on_response(response: Any) -> None:
            if response in (LOST, UNREACHABLE) or response.kind == FAILED:
                self._maybe_refresh_ring(response)
                self.counts[f"{kind} failed"] += 1
                then(None)
                return
            assert response.kind == GET_RESPONSE, f"a get was answered by {response}"
            self.counts[f"{kind} ok"] += 1
            seen = response.payloads, response.stamp, response.context
            then(self.verify_read(history, read, *seen, blocking=blocking))

        self._calls.call(node, get, on_response, TIMEOUT_MS)

    def read_replicas(self, history: KeyHistory, then: Callable[[Context | None], None]) -> None:
        """Read from the replicas directly, as the real client does."""
        region = self._find_serving_region(history, self.owners(history)[0])
        read = history.begin_read(self.world.now, region)
        key = self.item(history)

        def done(quorum: QuorumRead | None) -> None:
            if quorum is None:
                self.refresh_ring()
                self.counts["replica get failed"] += 1
                then(None)
                return
            record, behind = quorum.merged(history.rule, self._window)
            if behind:
                self._calls.send_one_way(
                    self.rng.choice(behind), RepairRequest(REPAIR_REQUEST, key)
                )
            payloads = live_payloads(record, history.rule)
            seen = reader_context(record)
            self.counts["replica get ok"] += 1
            then(self.verify_read(history, read, payloads, seen.stamp, encode_context(key, seen)))

        owners = list(self.owners(history))
        self.rng.shuffle(owners)
        table, epoch = self._tables[TableId(history.table)], self._rings.epoch
        r = self._rings.quorum(partition_of_key(key), table, table.serving, table.r)
        ReplicaRead(
            self.world,
            self._calls,
            key,
            owners,
            r,
            TIMEOUT_MS,
            lambda: self._rings.epoch == epoch,
            done,
        ).begin()

    def read_page(
        self, span: KeyRange, limit: int, then: Callable[[QueryResponse | None], None]
    ) -> None:
        """Query one page through any node. `then` gets None on failure."""
        head = (QUERY, self._calls.next_id(), DEADLINE_MS, self._rings.epoch)

        def on_response(response: Any) -> None:
            if response in (LOST, UNREACHABLE) or response.kind == FAILED:
                self._maybe_refresh_ring(response)
                self.counts["page failed"] += 1
                then(None)
                return
            assert response.kind == QUERY_RESPONSE, f"a query was answered by {response}"
            self._hybrid.observe(response.stamp, self.clock.wall_ms())
            self.counts["page ok"] += 1
            then(response)

        node = self.rng.choice(self._rings.members)
        self._calls.call(node, Query(*head, *span, limit, 0), on_response, TIMEOUT_MS)

    def watch(
        self, table: TableId, cursor: bytes, then: Callable[[WatchResponse | Code | None], None]
    ) -> None:
        """Fetch the keys changed after `cursor`. `then` gets a page, an error code, or None."""

        def on_response(response: Any) -> None:
            if response in (LOST, UNREACHABLE) or response.kind == FAILED:
                self._maybe_refresh_ring(response)
                then(None if response in (LOST, UNREACHABLE) else Code(response.code))
                return
            assert response.kind == WATCH_RESPONSE, f"a watch was answered by {response}"
            then(response)

        node = self.rng.choice(self._rings.members)
        watch = Watch(WATCH, self._calls.next_id(), DEADLINE_MS, table, cursor)
        self._calls.call(node, watch, on_response, TIMEOUT_MS)

    def refresh_ring(self, newest: bool = False) -> None:
        """Refresh the ring from a random running node, or take the newest that any node has."""
        processes = [self._cluster.accepting(name) for name in self._rings.members]
        cores = [process.core for process in processes if process is not None]
        topologies = [core.topology for core in cores if core is not None]
        if newest:
            topology = self._cluster.topology
        elif topologies:
            topology = self.rng.choice(topologies)
        else:
            return
        if topology.epoch > self._rings.epoch:
            self._rings = Rings(topology.ring, topology.target)
            self._tables = {t.id: t for t in topology.schema.effective_tables(self._region)}
            self._calls.announce_epoch(topology.epoch)

    def _maybe_refresh_ring(self, response: Any) -> None:
        if response in (LOST, UNREACHABLE):
            if self.rng.random() < 0.1:
                self.refresh_ring()
        elif response.kind == FAILED and response.code == Code.WRONG_RING:
            self.refresh_ring()

    def probe_replica(self, node: NodeId, key: ItemKey) -> None:
        """Read a record from one replica and ignore the response."""
        request = ReplicaGet(REPLICA_GET, self._calls.next_id(), key, None)
        self._calls.call(node, request, lambda _: None, TIMEOUT_MS)

    def verify_read(
        self,
        history: KeyHistory,
        read: Read,
        payloads: tuple[bytes, ...],
        stamp: int,
        token: bytes,
        *,
        blocking: bool = False,
    ) -> Context:
        """Check a read against the history and return its context."""
        self._hybrid.observe(stamp, self.clock.wall_ms())
        where = f"{self.name}'s read of {history.name} at {self.world.now:.1f}"
        where += f" (begun {read.began_ms:.1f})"
        if history.sloppy and self._cluster.was_hinted(self.item(history)):
            observed, gone = (read.observed, read.gone) if blocking else (0, 0)
            read = read._replace(acknowledged=observed, forbidden=gone)
        found = check_read(history, read, payloads, stamp, where)
        if blocking:
            history.show(read, found)
        if self.world.trace is not None:
            self.world.note(f"{where} shows {history.describe(found) or 'nothing'}")
        return history.context_of_read(token, found, read, stamp)

    def owners(self, history: KeyHistory) -> tuple[NodeId, ...]:
        """Return the item's owners that serve this client, according to its ring."""
        placement = self._tables[TableId(history.table)].serving
        return self._rings.owners(partition_of_key(self.item(history)), placement)

    def all_owners(self, history: KeyHistory) -> tuple[NodeId, ...]:
        """Return the item's owners in every region."""
        placement = self._tables[TableId(history.table)].placement
        return self._rings.owners(partition_of_key(self.item(history)), placement)

    def _find_serving_region(self, history: KeyHistory, node: NodeId) -> str:
        """Return the region that serves a local table's requests to `node`; otherwise ""."""
        table, region = self._tables[TableId(history.table)], self._rings.region_of(node)
        if region is None or table.is_global:
            return ""
        ((slot, _),) = list_counts(see_from(table, region.slot).serving)
        return next(each.name for each in self._rings.ring.regions if each.slot == slot)

    def item(self, history: KeyHistory) -> ItemKey:
        """Return the item's storage key."""
        return self._cluster.item(TableId(history.table), history.key, history.sort_key)

    def _choose_coordinator(self, history: KeyHistory, last: str) -> NodeId:
        owner = self.rng.random() < (OWNER_SHARE_ON_RETRY if last else OWNER_SHARE)
        nodes = self.owners(history) if owner else self._rings.members
        return self.rng.choice([node for node in nodes if node != last])

    def _count(self, write: Write, outcome: str) -> None:
        kind = "delete" if write.payload is None else "put"
        self.counts[f"{kind} {outcome}"] += 1
