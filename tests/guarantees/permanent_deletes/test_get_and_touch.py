"""A get and touch in one round is as fresh as a get, and revives nothing.

See design/records.md#touches.
"""

from dataclasses import replace

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster, done, small

from dynamo.errors import UNREACHABLE, Code
from dynamo.messages.kv import REPLICA_STORED, ReplicaPut, ReplicaStored, failure_of
from dynamo.messages.ttl import GET_AND_TOUCH, GetAndTouch

KEY, MINUTE_MS, HOUR_MS = b"key", 60_000, 3_600_000
pytestmark = pytest.mark.slow
each_rule = pytest.mark.parametrize("table", [CART, SESSION], ids=["siblings", "lww"])


class Cluster(DiskCluster):
    def __init__(self, nodes=3, **table_fields):
        config = small(nodes)
        tables = tuple(replace(each, **table_fields) for each in config.tables[:2])
        self.misses_puts = ""
        super().__init__(config=replace(config, tables=tables))

    def receive(self, envelope):
        if envelope.to == self.misses_puts and isinstance(envelope.message, ReplicaPut):
            return False
        return super().receive(envelope)

    def write(self, value, context=None, *, missed_by="", table=CART, ttl_ms=MINUTE_MS, w=0):
        self.misses_puts = missed_by
        ttl_ms = ttl_ms if value else 0
        context = done(self.put("n2", KEY, value, context, table=table, ttl_ms=ttl_ms, w=w))
        self.misses_puts = ""
        self.sent.clear()
        return context

    def build_request(self, table=CART, *, w=0, r=0):
        return GetAndTouch(GET_AND_TOUCH, self.next_id(), 1000, 0, table, KEY, b"", HOUR_MS, w, r)

    def get_and_touch(self, table=CART, **quorums):
        return self.ask("n1", self.build_request(table, **quorums))

    def list_expiries(self, table=CART):
        return [[*self.record(node, KEY, table).expiries.values()] for node in self.cores]


@each_rule
def test_equal_replicas_need_no_read(table):
    cluster = Cluster()
    context = cluster.write(b"v", table=table)
    response = cluster.get_and_touch(table)
    assert (response.payloads, response.context) == ((b"v",), context)
    assert response.expires_ms == cluster.now("n1").wall_ms + HOUR_MS
    assert cluster.list_expiries(table) == [[response.expires_ms]] * 3
    assert (cluster.sent["ReplicaGet"], cluster.sent["ReplicaPut"]) == (0, 2)


@each_rule
@pytest.mark.parametrize("value", [b"new", None])
def test_a_stale_coordinator_returns_and_extends_the_latest_write(table, value):
    cluster = Cluster()
    cluster.write(value, cluster.write(b"old", table=table), missed_by="n1", table=table)
    response, latest = cluster.get_and_touch(table), [value] if value else []
    assert list(response.payloads) == latest
    cluster.pass_ms(2 * cluster.config.timing.repair_delay_ms + 20)
    assert cluster.list_expiries(table) == [[response.expires_ms] * len(latest)] * 3
    assert cluster.values("n3", KEY, r=3, table=table) == latest


@each_rule
def test_a_value_stays_replaced_by_one_that_has_expired(table):
    cluster = Cluster()
    context = cluster.write(b"old", table=table)
    cluster.write(b"new", context, missed_by="n1", table=table, ttl_ms=1000)
    cluster.now_ms += 2000
    assert cluster.get_and_touch(table).payloads == ()
    assert cluster.values("n3", KEY, r=3, table=table) == []


def test_a_sibling_that_the_coordinator_lacks_is_returned():
    cluster = Cluster()
    cluster.write(b"a")
    cluster.write(b"b", missed_by="n1")
    response = cluster.get_and_touch()
    assert sorted(response.payloads) == [b"a", b"b"]
    assert cluster.list_expiries() == [[response.expires_ms] * 2] * 3


def test_a_rebuilding_owner_confirms_nothing():
    cluster = Cluster()
    cluster.write(None, cluster.write(b"v"), missed_by="n1")
    cluster.feed_message("n1", request := cluster.build_request())
    (put,) = [each.message for each in cluster.wires if each.to == "n3"]
    cluster.feed_message("n1", ReplicaStored(REPLICA_STORED, (put.id,), False), "n3")
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    cluster.settle()
    assert request.id not in cluster.answers
    cluster.release()
    assert cluster.answers[request.id].payloads == ()


def test_a_coordinator_that_is_cut_off_extends_nothing():
    cluster = Cluster()
    cluster.write(b"v")
    before, request = cluster.list_expiries(), cluster.build_request()
    for node in "n2", "n3":
        cluster.hold("n1", node)
    cluster.ask("n1", request)
    cluster.pass_ms(1100)
    failure = failure_of(cluster.answers[request.id])
    assert failure.unknown
    assert {node for node, _ in failure.causes} == {"n2", "n3"}
    assert cluster.list_expiries() == before


def test_near_the_expiry_a_delayed_request_revives_nothing():
    cluster = Cluster()
    cluster.write(b"v", ttl_ms=1000)
    for node in "n2", "n3":
        cluster.hold("n1", node)
    cluster.get_and_touch()
    cluster.now_ms += 2000
    assert cluster.values("n2", KEY) == []
    cluster.release()
    assert cluster.values("n2", KEY, r=3) == []


def test_a_second_round_must_end_before_the_first_expiry():
    cluster = Cluster()
    cluster.write(b"a")
    cluster.write(b"b", missed_by="n1", ttl_ms=HOUR_MS)
    cluster.feed_message("n1", request := cluster.build_request())
    cluster.now_ms += MINUTE_MS
    cluster.settle()
    failure = failure_of(cluster.answers[request.id])
    assert (failure.code, failure.unknown) == (Code.DEADLINE_EXCEEDED, True)


@pytest.mark.parametrize(("table_r", "quorums"), [(3, {}), (2, {"r": 3})])
def test_a_larger_r_is_honoured(table_r, quorums):
    cluster = Cluster(r=table_r)
    cluster.write(b"v")
    cluster.hold("n1", "n3")
    assert cluster.ask("n1", request := cluster.build_request(**quorums)) is None
    cluster.release()
    assert cluster.answers[request.id].payloads == (b"v",)


@pytest.mark.parametrize("value", [b"new", None])
def test_an_owner_that_fallbacks_can_bypass_is_not_read_alone(value):
    cluster = Cluster(nodes=4, r=1, w=3)
    state = cluster.kernel("n1").state
    stale, current, _ = state.owners(cluster.place(KEY, CART)[0], state.tables[CART])
    context = done(cluster.put(current, KEY, b"old", ttl_ms=MINUTE_MS))
    cluster.misses_puts = stale
    done(cluster.put(current, KEY, value, context, w=2))  # as if the third copy were a hint
    cluster.misses_puts = ""
    response = cluster.ask(stale, cluster.build_request())
    assert list(response.payloads) == ([value] if value else [])


def test_a_lower_w_still_reads_a_quorum():
    cluster = Cluster()
    cluster.write(None, cluster.write(b"v"), missed_by="n1")
    assert cluster.get_and_touch(w=1).payloads == ()


@pytest.mark.parametrize("quorums", [{"r": 4}, {"r": -1}, {"w": 4}])
def test_an_invalid_quorum_is_refused(quorums):
    assert failure_of(Cluster().get_and_touch(**quorums)).code == Code.INVALID_QUORUM


def test_a_failure_names_an_owner_that_had_no_link_when_the_copy_was_sent():
    cluster = Cluster()
    cluster.write(b"v")
    cluster.crash("n3")
    cluster.hold("n1", "n2")
    request = cluster.build_request()
    cluster.ask("n1", request)
    cluster.pass_ms(1100)
    assert dict(failure_of(cluster.answers[request.id]).causes)["n3"] == UNREACHABLE
