"""The checks that run after the cluster has healed.

Clients resolve every unknown write, read every key with R = N, wait for read repair, and read every
key through every node. Then the owners' records are compared and their sizes checked.
"""

from collections import deque
from collections.abc import Callable, Iterator

from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import compute_mark, decode_record, live_payloads
from dynamo.records.markers import is_marker
from dynamo.records.record import (
    CONTENDED_FACTOR,
    EMPTY_RECORD,
    RETRIED_FACTOR,
    Record,
    is_after_retry,
    may_be_forgotten,
)
from dynamo.testing.checkers.guarantees import (
    are_equivalent,
    check_context,
    check_final,
    check_record,
)
from dynamo.testing.checkers.history import KeyHistory, Write
from dynamo.testing.checkers.lifetimes import ExpiringHistory
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.workloads.client import Client

OUTCOME_REQUESTS_MAX = 3
READS_MAX = 3
"""A first read may only discover a broken connection."""
RETRY_MS = 200.0
"""Long enough to reconnect, and for a full store to notice free space."""
CLIENTS_MAX = 3
"""Low enough to pass admission control. Only one client does if a node forwards fewer requests
than this, or with regions, where requests stay open for long."""
BEYOND_WINDOW = "back beyond the window"
"""Counts replaced values that a repeated write restored after the deduplication window."""
REPAIR_MS = 100.0
"""Time for a read repair to become durable, in addition to `repair_delay_ms`."""

Next = Callable[[], None]
ClientStep = Callable[[Client, Next], None]


class FinalChecks:
    """Call `begin`, run the world until `done`, then call `check`."""

    def __init__(
        self, cluster: Cluster, clients: list[Client], histories: list[KeyHistory]
    ) -> None:
        self._cluster, self._histories = cluster, histories
        limits = [node.limits for node in cluster.config.nodes]
        # An owner counts all the requests that one node forwards as one client's.
        forwards = min(min(each.forwards_max, each.operations_per_client_max) for each in limits)
        self._clients = clients[: 1 if cluster.config.regions else min(CLIENTS_MAX, forwards)]
        self._world = cluster.world
        self._unresolved: list[Write] = []
        self._stages = self._all_stages()
        self.done = False

    def begin(self) -> None:
        for client in self._clients:
            client.refresh_ring(newest=True)
        self._begin_stage()

    def _begin_stage(self) -> None:
        """Share a stage's steps among the clients; the last client to finish starts the next."""
        stage = next(self._stages, None)
        if stage is None:
            self.done = True
            return
        left, working = deque(stage), len(self._clients)

        def run_next(client: Client) -> None:
            nonlocal working
            if left:
                left.popleft()(client, lambda: run_next(client))
                return
            working -= 1
            if not working:
                self._begin_stage()

        for client in self._clients:
            run_next(client)

    def check(self, item: Callable[[KeyHistory], ItemKey]) -> None:
        """Raise Violation unless all owners hold the same, correct and bounded records."""
        for history in self._histories:
            records = self.records(history, item(history))
            self._check_converged(history, records)
            for node, record in records.items():
                read = history.begin_read(self._world.now)
                found = check_record(history, read, record, f"{node} at the end")
                resurrected = check_final(history, found, record)
                self._clients[0].counts[BEYOND_WINDOW] += resurrected
                self._check_bounds(history, record)
            for write in self._unresolved:
                if write.key is history:
                    empty = self._empty_records(history, item(history))
                    self._check_forgotten(write, [*records.values(), *empty])

    def check_lifetimes(self, histories: dict[ItemKey, ExpiringHistory]) -> None:
        """Raise Violation unless every owner holds the values that have not expired."""
        wall_ms = WallClock(self._world).wall_ms()
        for item, history in histories.items():
            for node, record in self.records(history, item).items():
                payloads = live_payloads(record, history.rule, wall_ms)
                history.check_converged(payloads, self._world.now, f"{node} at the end")

    def _all_stages(self) -> Iterator[list[ClientStep]]:
        for attempt in range(OUTCOME_REQUESTS_MAX):
            if attempt and self._unknown():
                yield [_wait_step(RETRY_MS)]
            yield [_outcome_step(write) for write in self._unknown()]
        self._unresolved = self._unknown()
        for _ in range(2):
            yield [
                self._read_step(history, self._cluster.table(history.table).n, None)
                for history in self._histories
            ]
            yield [_wait_step(self._cluster.config.timing.repair_delay_ms + REPAIR_MS)]
        yield [
            self._read_step(history, 0, node)
            for node in self._cluster.topology.members
            for history in self._histories
        ]

    def _unknown(self) -> list[Write]:
        return [w for h in self._histories for w in h.writes if w.status == "unknown"]

    def _read_step(self, history: KeyHistory, r: int, node: NodeId | None) -> ClientStep:
        def step(client: Client, then: Next) -> None:
            attempts_left = READS_MAX

            def on_response(context: object) -> None:
                nonlocal attempts_left
                attempts_left -= 1
                if context is not None:
                    then()
                elif attempts_left:
                    self._world.at(RETRY_MS, client.read, history, on_response, r, node)
                else:
                    raise Violation(f"a healed cluster does not answer a read of {history.name}")

            client.read(history, on_response, r, node)

        return step

    def records(self, history: KeyHistory, item: ItemKey) -> dict[NodeId, Record]:
        """Return each owner's record."""
        records = {}
        for node in self._clients[0].all_owners(history):
            process = self._cluster.machines[node].process
            assert process is not None, "every node is up"
            data = process.store.engine.get(item)
            records[node] = EMPTY_RECORD if data is None else decode_record(data)
        return records

    def _check_converged(self, history: KeyHistory, records: dict[NodeId, Record]) -> None:
        (first, one), *others = records.items()
        table = self._cluster.table(history.table)
        for node, other in others:
            # Only read repair evens out the remembered operations, and it stays in one region.
            if table.serving != table.placement and compute_mark(one) == compute_mark(other):
                continue
            if not (are_equivalent(one, other) or _is_removed(one, other)):
                raise Violation(
                    f"{first} and {node} still differ on {history.name}: {one} and {other}"
                )

    def _check_bounds(self, history: KeyHistory, record: Record) -> None:
        check_context(history, record)
        remembered = len(record.operations) - len(record.retried)
        factor = CONTENDED_FACTOR
        if record.operations and is_after_retry(record.retried, max(record.operations)):
            factor = RETRIED_FACTOR
        if remembered > factor * self._cluster.config.limits.operations_max:
            raise Violation(f"{history.name} remembers {remembered} operations")

    def _empty_records(self, history: KeyHistory, item: ItemKey) -> Iterator[Record]:
        """Yield the record that each owner assumes for the item when it stores none."""
        for node in self._clients[0].all_owners(history):
            process = self._cluster.machines[node].process
            assert process is not None, "every node is up"
            assert process.kernel is not None, "every node has started"
            yield process.kernel.nothing(item)

    def _check_forgotten(self, write: Write, records: list[Record]) -> None:
        """Allow an unresolved outcome only if a record may have forgotten the operation."""
        if not any(may_be_forgotten(record, write.operation) for record in records):
            raise Violation(f"the outcome of {write} is never resolved")


def _outcome_step(write: Write) -> ClientStep:
    return lambda client, then: client.request_outcome(write, then)


def _wait_step(wait_ms: float) -> ClientStep:
    return lambda client, then: client.world.at(wait_ms, then)


def _is_removed(one: Record, other: Record) -> bool:
    """Return whether the records differ only by a garbage-collected tombstone."""
    values = (*one.values, *other.values)
    return EMPTY_RECORD in (one, other) and all(
        v.payload is None and not is_marker(v) for v in values
    )
