"""Writes that race with a new epoch are not acknowledged through fallback nodes."""

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, MembershipCluster

from dynamo.messages.events import Received
from dynamo.messages.kv import PUT_RESPONSE, REPLICA_REFUSED, ReplicaPut
from dynamo.ports import BEHIND, UNKNOWN_TABLE
from dynamo.ring.hashing import partition_of, token_of


def put_to_new_table(lagging):
    """Send n1 a write, owned by n1 to n3, that reaches `lagging` before the table's epoch does."""
    cluster = MembershipCluster(5, partitions=32)
    for node in lagging:
        cluster.hold(node)
    assert cluster.admin(N1, "create table", "new", {"n": 3, "r": 2, "w": 2}).verdict == "won"
    core = cluster.cores[N1]
    table = next(table for table in core.config.tables if table.name == "new")
    assert table.sloppy

    def owners(key):
        partition = partition_of(token_of(table.id, key), cluster.partitions)
        return set(core.topology.ring.preference_list(partition, table.n))

    key = next(key for key in KEYS if owners(key) == {N1, N2, N3})
    put = cluster.put_message(key, b"value")._replace(table=table.id)
    cluster.ask(N1, put)
    for node in lagging:
        cluster.release(node)
    return cluster, put


def test_revision_reaches_the_owners_before_a_write_to_its_table():
    cluster, put = put_to_new_table(lagging=(N2, N3))
    assert cluster.answers[put.id].kind == PUT_RESPONSE
    assert cluster.stores[N2].get(cluster.place(put.key, put.table)[1]) is not None


@pytest.mark.parametrize("cause", [BEHIND, UNKNOWN_TABLE])
def test_lagging_owner_gets_its_hint_only_after_the_quorum(cause):
    cluster = MembershipCluster(4)
    ring = cluster.first.ring
    key = next(key for key in KEYS if N4 not in ring.preference_list(cluster.place(key)[0], 3))
    cluster.hold(N2)
    cluster.hold(N3)
    put = cluster.put_message(key, b"value")
    cluster.ask(N1, put)
    request = ReplicaPut(*cluster.held[N2].pop()[-1])
    cluster.feed(N1, Received(N2, ((REPLICA_REFUSED, request.id, cause),)))
    cluster.settle()
    assert put.id not in cluster.answers

    cluster.release(N3)
    assert cluster.answers[put.id].kind == PUT_RESPONSE
    assert cluster.cores[N4].kernel.hints.owed() == 1
