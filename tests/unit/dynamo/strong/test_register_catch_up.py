"""Owners get the strong writes that they missed, without any read."""

from itertools import count, pairwise

import pytest
from clusters.membership_cluster import N1, N3, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, item
from fakes.fixed_governor import FixedGovernor

from dynamo.messages.anti_entropy import ANTI_ENTROPY_REQUEST, AntiEntropyRequest
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, AcceptRequest, StrongGet, StrongPut
from dynamo.model.keys import partition_of_key, register_key
from dynamo.pacing import STEP_MS, Governor
from dynamo.records.record import operation_id
from dynamo.repair.passes.registers import SLICE_ROWS
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import ANY_VERSION
from dynamo.strong.stored import read_register


def write_all(cluster, value, keys=KEYS):
    for key in keys:
        id = cluster.next_id()
        change = (ANY_VERSION, value, operation_id(1 << 40 | id, 1, id), False)
        assert cluster.ask(N1, StrongPut(STRONG_PUT, id, 0, 0, LEDGER, key, b"", *change)).version


def miss(cluster, value):
    cluster.stop(N3)
    write_all(cluster, value)
    cluster.start(N3)
    cluster.settle()


def stored(cluster, node):
    records = [cluster.stores[node].get(register_key(item(cluster, key))) for key in KEYS]
    return {record and read_register(record).payload for record in records}


def is_in_sync(cluster, node):
    counts = cluster.cores[node].kernel.status()["in_sync"].values()
    return all(each["in_sync"] == each["trees"] for each in counts)


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("value", [b"new", b"large" * 2000, None], ids=["small", "large", "delete"])
@pytest.mark.parametrize("had_older", [False, True])
def test_a_returning_owner_stores_what_it_missed(value, had_older):
    cluster = MembershipCluster()
    if had_older:
        write_all(cluster, b"old" * 200)
    miss(cluster, value)
    cluster.pass_ms(2500)
    for key in KEYS:
        place = register_key(item(cluster, key))
        source, copy = (Acceptor.decoded(cluster.stores[node].get(place)) for node in (N1, N3))
        assert (copy.accepted, copy.value) == (source.accepted, source.value)
        assert (source.is_vote, copy.is_vote) == (True, False)
    cluster.cores[N3].kernel.validate_store()
    cluster.stop(N1)
    get = StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, KEYS[0], b"")
    cluster.pass_ms(100)
    assert cluster.ask(N3, get).payload == value


@pytest.mark.slow
def test_a_repair_is_not_complete_while_registers_are_missing():
    cluster = MembershipCluster()
    miss(cluster, b"new")
    copier = cluster.cores[N3].kernel.components._register_passes.registers
    is_paused, copier._is_paused = copier._is_paused, lambda table: True
    cluster.ask(N3, AntiEntropyRequest(ANTI_ENTROPY_REQUEST, cluster.next_id()))
    cluster.pass_ms(3000)
    assert stored(cluster, N3) == {None}
    assert not is_in_sync(cluster, N3)
    copier._is_paused = is_paused
    cluster.pass_ms(10_000, step_ms=100)
    assert stored(cluster, N3) == {b"new"}
    assert is_in_sync(cluster, N3)


def test_a_page_from_before_a_removal_is_not_copied():
    cluster = MembershipCluster()
    write_all(cluster, b"old")
    key, components = item(cluster, KEYS[0]), cluster.cores[N3].kernel.components
    copier, acceptors = components._register_passes.registers, components._acceptors
    removals = copier.count_removals(partition_of_key(key))
    page = cluster.stores[N1].get(register_key(key))
    write_all(cluster, None)
    acceptors.remove({key: acceptors.held(key)})
    cluster.settle()
    assert copier.is_newer(key, page)
    assert not copier.copy(key, page, removals)
    assert cluster.stores[N3].get(register_key(key)) is None


class LaggingOwner(MembershipCluster):
    """n3 gets each accept one step late, and has always an unsynced one."""

    is_lagging = False

    def receive(self, envelope):
        if self.is_lagging and envelope.to == N3 and type(envelope.message) is AcceptRequest:
            self.late.append(envelope)
            return False
        return super().receive(envelope)

    def persist_node(self, name):
        return not (self.is_lagging and name == N3) and super().persist_node(name)

    def write_late(self):
        self.is_lagging = False
        self.settle()
        for envelope in getattr(self, "late", ()):
            self.receive(envelope)
        self.is_lagging, self.late = True, []
        write_all(self, b"hot", KEYS[:1])
        self.pass_ms(50)


@pytest.mark.slow
def test_a_repair_completes_beside_a_hot_item():
    cluster = LaggingOwner()
    for _ in range(3):
        cluster.write_late()
    cluster.ask(N3, AntiEntropyRequest(ANTI_ENTROPY_REQUEST, cluster.next_id()))
    for _ in range(60):
        cluster.write_late()
    assert is_in_sync(cluster, N3)


@pytest.mark.slow
def test_constant_quorum_changes_do_not_stall_a_catch_up():
    cluster = MembershipCluster(exchange_interval_ms=2000)
    miss(cluster, b"new")
    for change in range(8):
        assert cluster.admin(N1, "alter table", "cart", {"r": 3 - change % 2}).verdict == "won"
        cluster.pass_ms(500)
    assert stored(cluster, N3) == {b"new"}


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("is_idle", [False, True])
def test_a_busy_owner_copies_one_slice_per_pause(is_idle):
    keys = [b"key-%d" % number for number in range(10 * SLICE_ROWS)]
    cluster = MembershipCluster(partitions=4)
    cluster.stop(N3)
    write_all(cluster, b"new", keys)
    cluster.start(N3)
    cluster.settle()
    job = cluster.cores[N3].kernel.components._register_passes.job
    job.governor = Governor() if is_idle else FixedGovernor()
    job.governor.read_clock_ms = count(0.0, 0.75 * STEP_MS).__next__
    places = [register_key(item(cluster, key)) for key in keys]
    held = [0]
    while held[-1] < len(keys) and len(held) < 5000:
        cluster.pass_ms(1, step_ms=1)
        held.append(sum(cluster.stores[N3].get(place) is not None for place in places))
    assert held[-1] == len(keys)
    largest_step = max(after - before for before, after in pairwise(held))
    assert (largest_step > SLICE_ROWS) == is_idle
