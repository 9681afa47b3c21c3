"""Expired values and tombstones leave every store as fast as they arrive."""

from itertools import count

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster

from dynamo.config import builtin
from dynamo.due import index as due_index
from dynamo.due.pages import PAGE_PREFIX
from dynamo.kernel import due_work
from dynamo.messages.events import Tick
from dynamo.messages.kv import FAILED, PUT, Put
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import HINT_PREFIX
from dynamo.records.record import operation_id
from dynamo.repair.anti_entropy.sweep import Sweep
from dynamo.repair.gc.tombstones import TombstoneGc
from dynamo.strong.register import ANY_VERSION

pytestmark = pytest.mark.slow

INTERVAL_MS = 100
TABLES = {table.conflict_rule: table.id for table in builtin(3).tables}
RULES = ("siblings", "lww", "strong")
LAGS = ("expiry_lag_ms", "tombstone_lag_ms", "register_gc_lag_ms")


@pytest.fixture(autouse=True)
def without_the_sweep(monkeypatch):
    """In a small store, the sweep would soon add what the index has lost."""
    monkeypatch.setattr(Sweep, "step", lambda *_: 1000.0)
    monkeypatch.setattr("dynamo.messages.ttl.TTL_MS_MIN", 1)
    monkeypatch.setattr(due_index, "PAGE_BYTES_MAX", 256)


class Cluster(MembershipCluster):
    def __init__(self, nodes=3, **options):
        timing = {"exchange_interval_ms": INTERVAL_MS, "tombstone_age_ms": 50, "skew_ms_max": 10}
        super().__init__(nodes, repair_delay_ms=10, **timing | options)
        self._numbers = count()

    def write(self, rule, number, *, ttl_ms=50, value=b"v", key=None):
        for _ in range(number):
            id, name = self.next_id(), key or b"%d" % next(self._numbers)
            head = id, 0, 0, TABLES[rule], name, b""
            operation = operation_id(self.now(N1).wall_ms << 16 | id, 1, id)
            if rule == "strong":
                put = StrongPut(STRONG_PUT, *head, ANY_VERSION, value, operation, ttl_ms=ttl_ms)
            else:
                put = Put(PUT, *head, None, value, operation, 0, False, ttl_ms=ttl_ms)
            response = self.ask(N1, put)
            assert response is None or response[0] != FAILED, response

    def run(self, ms):
        for _ in range(ms // 10):
            self.now_ms += 10
            for node in self.cores:  # in lockstep, two nodes would always find each other busy
                self.feed(node, Tick())
                self.settle()

    def count_rows(self):
        return max(len(store.scan(b"", HINT_PREFIX, 1 << 20)) for store in self.stores.values())

    def read_lags(self, node):
        status = self.cores[node].kernel.status()
        return [status[name] for name in LAGS]

    def read_metric(self, name):
        return [getattr(core.kernel.state.metrics, name) for core in self.cores.values()]


@pytest.mark.rotating(2)
@pytest.mark.parametrize("write", [{}, {"ttl_ms": 0, "value": None}], ids=["TTL", "delete"])
@pytest.mark.parametrize("rule", RULES)
def test_the_stores_level_off_under_more_writes_than_the_idle_pace(rule, write, monkeypatch):
    monkeypatch.setattr(due_work, "BATCH_ITEMS", 1)
    monkeypatch.setattr(due_work, "VISIT_ITEMS", 0)
    cluster = Cluster()
    for _ in range(200):
        cluster.write(rule, 6, **write)
        cluster.run(10)
    assert cluster.count_rows() < 400
    monkeypatch.setattr(due_work, "BATCH_ITEMS", 64)
    cluster.run(1500)
    assert (cluster.count_rows(), cluster.read_lags(N1)) == (0, [0, 0, 0])
    assert not any(any(store.due_index.queues) for store in cluster.stores.values())


def test_the_owners_share_the_work_and_leave_none_to_anti_entropy():
    cluster = Cluster()
    cluster.write("lww", 300)
    cluster.run(1200)
    expired = cluster.read_metric("values_expired")
    assert (cluster.count_rows(), sum(expired), cluster.read_metric("keys_compared")) == (
        0,
        300,
        [0] * 3,
    )
    assert min(expired) > 60


@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_items_that_are_not_due_are_not_read(rule, monkeypatch):
    cluster, read = Cluster(1), []
    cluster.write(rule, 500, ttl_ms=3_600_000)
    cluster.run(200)
    cluster.write(rule, 1, key=b"short")
    get = cluster.stores[N1].get
    monkeypatch.setattr(cluster.stores[N1], "get", lambda key: read.append(key) or get(key))
    cluster.run(1000)
    assert (cluster.count_rows(), len(set(read))) == (500, 1)


@pytest.mark.parametrize("rule", ["lww", "strong"])
@pytest.mark.parametrize("first_ms", [50, 3_600_000], ids=["extended", "shortened"])
def test_an_overwrite_moves_the_removal(rule, first_ms):
    cluster = Cluster()
    cluster.write(rule, 1, key=b"k", ttl_ms=first_ms)
    cluster.write(rule, 1, key=b"k", ttl_ms=1000)
    cluster.run(950)
    assert cluster.count_rows() == 1
    cluster.run(1000)
    assert cluster.count_rows() == 0


def test_a_dead_owner_does_not_show_as_lag_in_the_expiry_of_strong_items():
    cluster = Cluster(tombstone_age_ms=60_000)
    cluster.stop(N3)
    cluster.write("strong", 20, ttl_ms=0)
    cluster.write("strong", 20)
    cluster.run(1500)
    assert cluster.cores[N1].kernel.status()["register_lag_ms"] == 0
    assert cluster.read_lags(N1) == [0, 0, 0]
    cluster.write("strong", 20)
    cluster.stop(N2)
    cluster.run(500)
    assert cluster.cores[N1].kernel.status()["register_lag_ms"] > 300


def test_a_dead_owner_shows_as_lag_of_gc_until_it_returns():
    cluster = Cluster()
    cluster.stop(N3)
    for rule in RULES:
        cluster.write(rule, 20)
        cluster.write(rule, 20, ttl_ms=0, value=None)
    cluster.run(2000)
    for expiry_ms, *gc_ms in map(cluster.read_lags, (N1, N2)):
        assert expiry_ms == 0
        assert all(1500 < lag_ms <= 2000 for lag_ms in gc_ms)
    cluster.start(N3)
    cluster.run(3000)
    assert (cluster.count_rows(), cluster.read_lags(N1)) == (0, [0, 0, 0])


@pytest.mark.parametrize("nodes", [3, 4], ids=["owners only", "with a fallback node"])
def test_a_partition_whose_roots_never_match_is_collected(nodes, monkeypatch):
    roots = count(2)
    monkeypatch.setattr(TombstoneGc, "_root", lambda *_: next(roots))
    cluster = Cluster(nodes)
    cluster.write("lww", 30)
    cluster.run(2500)
    assert cluster.count_rows() == 0


def test_a_lost_page_is_replaced_by_a_scan():
    cluster = Cluster(1)
    cluster.write("lww", 1000)
    cluster.write("strong", 10, ttl_ms=500)
    assert cluster.stores[N1].get_meta(f"{PAGE_PREFIX}0")
    cluster.stores[N1].put_meta(f"{PAGE_PREFIX}0", b"")
    cluster.run(2000)
    assert cluster.count_rows() == 0


def test_the_sweep_finds_what_the_index_lacks(monkeypatch):
    monkeypatch.undo()
    cluster = Cluster(1)
    for rule in RULES:
        cluster.write(rule, 5, ttl_ms=1000)
    for queues in cluster.stores[N1].due_index.queues:
        queues.clear()
    cluster.run(2500)
    assert cluster.count_rows() == 0


def test_a_step_is_bounded(monkeypatch):
    monkeypatch.setattr(due_work, "BATCH_ITEMS", 4)
    monkeypatch.setattr(due_work, "STEP_ITEMS_MAX", 20)
    cluster = Cluster(1)
    cluster.write("lww", 200)
    cluster.run(100)
    (before,) = cluster.read_metric("values_expired")
    cluster.write("lww", 200)
    cluster.run(10)
    assert 4 < cluster.read_metric("values_expired")[0] - before <= 24
