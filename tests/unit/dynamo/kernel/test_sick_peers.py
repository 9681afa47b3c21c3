"""A healthy node answers fitness probes, and serves its callers beside a sick peer."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from dynamo.config import TableConfig, builtin
from dynamo.coordination import fitness
from dynamo.coordination.failures import OWNER_SILENT
from dynamo.crdt.entries import Entry, Kind, encode_changes
from dynamo.errors import Code
from dynamo.messages.fitness import FITNESS_PROBE, FitnessProbe
from dynamo.messages.kv import (
    GET,
    OUTCOME_REQUEST,
    PUT,
    Failed,
    Get,
    GetResponse,
    OutcomeRequest,
    Put,
    PutResponse,
    ReplicaGet,
    ReplicaPut,
)
from dynamo.messages.strong import STRONG_PUT, StrongPut, StrongResponse
from dynamo.model.types import NodeId, OperationId, TableId
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import operation_id
from dynamo.testing.cluster.in_memory import CART, Envelope, InMemoryCluster
from dynamo.util.concurrency_limit import LIMIT_MIN

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
STRONG, COUNTERS = TableId(20), TableId(21)
STEP_MS = 5


class Ward(InMemoryCluster):
    """Frozen nodes get their messages later, and hung disks sync nothing."""

    def __init__(self, nodes: int = 3) -> None:
        config = builtin(nodes, id="00" * 8)
        strong = TableConfig("registers", STRONG, conflict_rule="strong")
        counters = TableConfig("counters", COUNTERS, conflict_rule="crdt")
        super().__init__(replace(config, tables=(*config.tables, strong, counters)), validate=True)
        self.frozen: set[NodeId] = set()
        self.hung: set[NodeId] = set()
        self.held: list[Envelope] = []
        self.start_all()
        self.link_all()
        self.run(100)

    def receive(self, envelope: Envelope) -> bool:
        if envelope.to in self.frozen:
            self.held.append(envelope)
            return False
        return super().receive(envelope)

    def persist_node(self, name: NodeId) -> bool:
        return name not in self.hung and super().persist_node(name)

    def thaw(self) -> None:
        self.frozen.clear()
        self.wires, self.held = self.held + self.wires, []

    def run(self, duration_ms: int, until: Callable[[], bool] = lambda: False) -> None:
        for _ in range(0, duration_ms, STEP_MS):
            if until():
                return
            self.now_ms += STEP_MS
            self.fire_timers()
            self.settle()

    def wait_for(self, at: str, request: Any, limit_ms: int) -> Any:
        self.ask(at, request)
        self.run(limit_ms, lambda: request.id in self.answers)
        return self.answers.get(request.id)

    def probe(self) -> FitnessProbe:
        return FitnessProbe(FITNESS_PROBE, self.next_id())

    def get(self, key: bytes = b"k") -> Get:
        return Get(GET, self.next_id(), 0, 0, CART, key, b"", 0)

    def put(self, key: bytes = b"k") -> Put:
        return Put(PUT, self.next_id(), 0, 0, CART, key, b"", None, b"v", self._operation(), 0)

    def increment(self) -> Put:
        payload = encode_changes([Entry((), Kind.COUNTER, 1)])
        return self.put()._replace(table=COUNTERS, payload=payload)

    def count(self, at: str) -> int:
        return len(self.wait_for(at, self.get()._replace(table=COUNTERS, r=3), 500).payloads)

    def list_owners_first(self) -> list[NodeId]:
        owners = self.ring.preference_list(self.place(b"k", COUNTERS)[0], 3)
        return [*owners, *(set(self.cores) - set(owners))]

    def freeze_after_storing(self, at: str, put: Put, owner: NodeId) -> None:
        """Freeze the coordinator once it has sent the write on, before any acknowledgement."""
        self.feed_message(at, put)
        for _ in range(20):
            self.persist()
            if any(type(each.message) is ReplicaPut for each in self.wires):
                self.frozen.add(owner)
                return self.settle()
            self.deliver_round()
        raise AssertionError("the write was not replicated")

    def strong_put(self) -> StrongPut:
        fields = STRONG, b"k", b"", -1, b"v", self._operation()
        return StrongPut(STRONG_PUT, self.next_id(), 0, 0, *fields)

    def list_slow_peers(self, at: NodeId) -> list[str]:
        return self.cores[at].kernel.status()["slow_peers"]

    def _operation(self) -> OperationId:
        return operation_id(self.now(N1).wall_ms << 16, 1, self.next_id())


@pytest.mark.compiled
@pytest.mark.slow
def test_a_probe_waits_for_the_nodes_own_disk() -> None:
    ward = Ward()
    ward.hung.add(N2)
    assert ward.ask("n1", ward.probe()).is_fit
    assert ward.wait_for("n2", probe := ward.probe(), 500) is None
    ward.run(600)
    assert not ward.answers[probe.id].is_fit


def test_a_probe_needs_one_peer() -> None:
    ward = Ward()
    ward.frozen = {N1, N3}
    assert ward.wait_for("n2", probe := ward.probe(), 100) is None
    ward.thaw()
    ward.settle()
    assert ward.answers[probe.id].is_fit
    ward.run(100)
    for peer in N1, N3:
        ward.unlink(N2, peer, "cut")
    assert not ward.ask("n2", ward.probe()).is_fit
    assert ward.ask("n1", ward.probe()).is_fit


def test_concurrent_probes_share_one_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fitness, "WAITING_MAX", 10)
    ward = Ward()
    for _ in range(15):
        ward.feed_message("n1", ward.probe())
    assert len(ward.wires) == 2
    ward.settle()
    assert len(ward.answers) == 10


@pytest.mark.compiled
@pytest.mark.slow
def test_reads_avoid_a_stuttering_peer_until_it_recovers() -> None:
    ward, asked = Ward(), 0
    for period in range(8):
        ward.frozen.add(N2)
        for _ in range(4):
            assert isinstance(ward.wait_for("n1", ward.get(), 200), GetResponse)
            ward.run(25)
        if period >= 3:
            asked += sum(type(each.message) is ReplicaGet for each in ward.held)
        ward.thaw()
        ward.run(100)
    assert ward.list_slow_peers(N1) == ["n2"]
    assert asked == 0
    ward.run(5000)
    assert ward.list_slow_peers(N1) == []


def test_writes_alone_reveal_a_hung_disk() -> None:
    ward = Ward()
    ward.hung.add(N2)
    assert isinstance(ward.ask("n1", ward.put()), PutResponse)
    ward.run(500)
    assert ward.list_slow_peers(N1) == ["n2"]


def test_a_rejected_ballot_does_not_wait_for_a_sick_voter() -> None:
    ward = Ward()
    ward.unlink(N1, N3, "n1 misses the ballots of n3")
    for _ in range(3):
        assert isinstance(ward.ask("n3", ward.strong_put()), StrongResponse)
    ward.link(N1, N3)
    ward.settle()
    ward.frozen.add(N2)
    assert ward.wait_for("n1", ward.strong_put(), 50).version == 4


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("is_write", [False, True])
def test_a_forwarded_request_leaves_a_frozen_owner_in_time_for_a_retry(is_write: bool) -> None:
    ward = Ward(4)
    owners = ward.ring.preference_list(ward.place(b"k")[0], 3)
    (other,) = set(ward.cores) - set(owners)
    request = ward.put() if is_write else ward.get()
    ward.frozen.add(owners[0])
    failure = ward.wait_for(other, request, 300)
    assert (failure.code, failure.message) == (Code.NOT_SERVING, OWNER_SILENT)
    assert failure.unknown is is_write
    retry = request._replace(id=ward.next_id())
    assert isinstance(ward.wait_for(other, retry, 50), PutResponse | GetResponse)


@pytest.mark.parametrize("is_keyed", [False, True])
def test_an_increment_is_not_lost_to_an_owner_that_froze_before_it_was_forwarded(is_keyed):
    ward = Ward(4)
    first, *_, other = ward.list_owners_first()
    put = ward.increment()
    ward.frozen.add(first)
    if is_keyed:  # the node's API repeats it
        put = put._replace(operation=keyed_operation(ward.now(N1).wall_ms << 16, b"order-1"))
        assert ward.wait_for(other, put, 300).message == OWNER_SILENT
        put = put._replace(id=ward.next_id(), retried=True)
    assert isinstance(ward.wait_for(other, put, 300), PutResponse)
    ward.thaw()
    ward.run(500)
    assert ward.count(other) == 1


@pytest.mark.compiled
@pytest.mark.slow
def test_a_forwarded_increment_succeeds_if_its_owner_froze_after_passing_it_on() -> None:
    ward = Ward(4)
    first, *_, other = ward.list_owners_first()
    ward.freeze_after_storing(other, put := ward.increment(), first)
    assert put.id not in ward.answers
    ward.run(500)
    assert isinstance(ward.answers.get(put.id), PutResponse)
    ward.thaw()
    ward.run(500)
    assert ward.count(other) == 1


def test_no_second_owner_applies_a_forwarded_increment() -> None:
    ward = Ward(4)
    first, second, _, other = ward.list_owners_first()
    assert isinstance(ward.ask(other, ward.increment()), PutResponse)
    ward.frozen.add(first)
    assert ward.wait_for(other, put := ward.increment(), 500) is None
    assert len(ward.wait_for(second, ward.get()._replace(table=COUNTERS), 500).payloads) == 1
    ward.thaw()
    ward.run(100)
    assert isinstance(ward.answers[put.id], PutResponse)


@pytest.mark.parametrize("nodes", [3, 4])
def test_a_lookup_finds_a_write_without_its_frozen_coordinator(nodes: int) -> None:
    ward = Ward(nodes)
    first, *_, other = ward.list_owners_first()
    ward.freeze_after_storing(first, put := ward.increment(), first)
    lookup = OutcomeRequest(
        OUTCOME_REQUEST, ward.next_id(), 0, 0, COUNTERS, b"k", b"", put.operation
    )
    response = ward.wait_for(other, lookup, 300)
    if isinstance(response, Failed):  # a non-owner has first tried the frozen owner
        response = ward.wait_for(other, lookup._replace(id=ward.next_id()), 300)
    assert response.state == "applied"


@pytest.mark.compiled
@pytest.mark.slow
def test_a_node_sheds_what_it_cannot_finish_in_time() -> None:
    """The peers answer 1 read per ms, and 3 arrive."""
    ward = Ward()
    ward.frozen, ward._validate = {N2, N3}, False
    admission = ward.cores[N1].kernel.state.admission
    for step in range(300):
        for client in range(3 * STEP_MS):
            ward.feed_message("n1", ward.get(), 100 + client)
        ward.run(STEP_MS)
        reads = [each for each in ward.held if type(each.message) is ReplicaGet]
        served = set(sorted({each.message.id for each in reads})[:STEP_MS])
        for envelope in ward.held:
            if type(envelope.message) is not ReplicaGet or envelope.message.id in served:
                InMemoryCluster.receive(ward, envelope)
        ward.held = [each for each in reads if each.message.id not in served]
        assert admission.inside < 3 * LIMIT_MIN, step
    codes = {each.code for each in ward.answers.values() if isinstance(each, Failed)}
    assert codes == {Code.OVERLOADED}
    assert sum(isinstance(each, GetResponse) for each in ward.answers.values()) > 1400
    ward.thaw()
    ward.run(200)
    assert admission.adaptive_limit > ward.config.nodes[0].limits.operations_in_flight_max
