"""Counts what runs have really exercised, and lists what a full run must exercise.

A count is taken where the thing happens: a join counts when its final epoch is adopted, not when a
seed draws it or an operator requests it. Names have the form `topic: detail`.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from dynamo.coordination.writes.grouped import GroupedPuts, PendingBatch
from dynamo.membership.topology import Topology
from dynamo.messages.events import Broadcast
from dynamo.messages.registry import SPECS
from dynamo.model.workers import index_of, node_of
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.network import DIALER, Connection, Messages
from dynamo.testing.cluster.node import Process
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.faults.scheduler import KINDS
from scenarios.availability_simulation.calls import KINDS as CALL_KINDS
from scenarios.availability_simulation.faults import DURATIONS_MS
from scenarios.availability_simulation.outages import FAULTS
from scenarios.availability_simulation.wear import WEARS
from scenarios.request_simulation.callers import API, CLIENT, SERVED, STORE
from scenarios.request_simulation.history import Outcome
from scenarios.request_simulation.scenario import CLIENTS
from scenarios.request_simulation.workload import PATHS
from scenarios.rewind_simulation import WAYS
from scenarios.split_simulation.scenario import CUTS

COLD_READS = "nodes: waits for a cold disk"
COALESCED = "nodes: groups of coalesced puts"
AT_WORKERS = "nodes: requests at further workers"
CHANGES = JOINED, LEFT, WORKERS, PLAIN_N, STRONG_N = tuple(
    f"completed changes: {each}"
    for each in ("join", "leave", "workers", "N of a plain table", "N of a strong table")
)
WHILE_CHANGING = IN_RING_CHANGE, IN_TABLE_CHANGE = tuple(
    f"real client's messages during a change: {each}" for each in ("of the ring", "of quorums")
)
CLIENT_MESSAGES = (
    *("Get", "Put", "BatchGet", "BatchPut", "ReplicaGet", "ReplicaGets", "OutcomeRequest"),
    *("StrongGet", "StrongPut", "StrongPuts", "RegisterGets", "TransactionRequest"),
    *("StrongIncrement", "StrongTouch", "Touch", "GetAndTouch"),
)
_ALWAYS = (
    *(f"faults: {kind}" for kind in KINDS),
    *(JOINED, LEFT, "plain model: get ok"),
)
REQUIRED_WITH_REGIONS = (*_ALWAYS, *(f"faults: {kind}" for kind in RegionFaults.KINDS))
REQUIRED = (
    *_ALWAYS,
    # An old image is a rare special case of a reverted snapshot.
    *(f"faults: {kind}" for kind in ("damaged value", "reverted snapshot", "dead node")),
    *("strong model: change applied", "plain model: crossed request ok", "faults: isolation"),
    "faults: cloned disk",
    "touches: late attempts",
    *(f"operator: {each}" for each in ("members", "cancel", "leave", "replace")),
    *(f"operator: force, the change {each}" for each in ("continues", "is cancelled")),
    *("nodes: scans for differences", "prescribed commands: replace"),
    "prescribed commands: keep a leaving node",
    *(f"available calls: {kind}" for kind in CALL_KINDS),
    *(f"outages: {state} nodes" for state in FAULTS),
    *(f"calls in outages: {owners} owners" for owners in range(3)),
    *(f"splits: {cut}" for cut in CUTS),
    "splits: partial results",
    *(f"faults in a row: {kind}" for kind in DURATIONS_MS),
    *(f"wear: {wear}" for wear in (*WEARS, "empty_budgets")),
    *map(str, PATHS),
    *(f"ways back: {way}" for way in WAYS),
    *(f"{entry}, increments: {each}" for entry in (CLIENT, API) for each in Outcome),
    *(f"{entry}, writes: {each}" for entry in (CLIENT, API, STORE, SERVED) for each in Outcome),
    *(f"real client's messages: {name}" for name in CLIENT_MESSAGES),
    f"messages on older links: protocol {PROTOCOL_MAX - 1}",
    *(COLD_READS, COALESCED, AT_WORKERS, *CHANGES, *WHILE_CHANGING),
)


@contextmanager
def observe_nodes(counts: Counter[str], has_real_clients: bool) -> Iterator[None]:
    """Count what the simulated nodes do within the context, without changing the run."""
    received, adopted, begin = Process.received, Cluster.adopted, GroupedPuts.begin
    processes: set[Process] = set()

    def count_messages(process: Process, link: Connection, sent: Messages, sent_ms: float) -> None:
        processes.add(process)
        if isinstance(process.links.source(link), int) and process.alive:
            counts[AT_WORKERS] += len(sent) if index_of(process.name) else 0
            if has_real_clients and link.names[DIALER] in CLIENTS:
                counts.update(_describe_messages(sent, process.core.topology))
        received(process, link, sent, sent_ms)

    def count_changes(cluster: Cluster, topology: Topology) -> None:
        if topology.epoch > cluster.topology.epoch:
            counts.update(_list_changes(cluster.topology, topology))
        adopted(cluster, topology)

    def count_groups(puts: GroupedPuts, batch: PendingBatch, *arguments: Any) -> list[Any]:
        results = begin(puts, batch, *arguments)
        if batch.is_coalesced:
            counts[COALESCED] += sum(type(each) is Broadcast for each in results)
        return results

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Process, "received", count_messages)
        patch.setattr(Cluster, "adopted", count_changes)
        patch.setattr(GroupedPuts, "begin", count_groups)
        yield
    counts[COLD_READS] += sum(each.kernel.state.metrics.cold_reads for each in processes)


def _describe_messages(messages: Messages, topology: Topology) -> Iterator[str]:
    for message in messages:
        if (name := SPECS[message[0]].message_type.__name__) in CLIENT_MESSAGES:
            yield f"real client's messages: {name}"
            if topology.is_changing_ring:
                yield IN_RING_CHANGE
            if topology.schema.before:
                yield IN_TABLE_CHANGE


def _list_changes(before: Topology, after: Topology) -> Iterator[str]:
    """Yield the changes that an epoch completes. A cancelled one yields nothing."""
    old, new = (Counter(node_of(it.node) for it in each.ring.members) for each in (before, after))
    yield from (JOINED for node in new if node not in old)
    yield from (LEFT for node in old if node not in new)
    yield from (WORKERS for node in old if node in new and old[node] != new[node])
    changing = {table.id for table in after.schema.before}
    settled = {table.id: table.n for table in after.schema.tables if table.id not in changing}
    for table in before.schema.before:
        if settled.get(table.id, table.n) != table.n:
            yield STRONG_N if table.is_strong else PLAIN_N
