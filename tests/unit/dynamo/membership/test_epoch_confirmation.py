"""A node confirms its tables only if a majority of the voters has the same ones."""

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster

from dynamo.errors import Code
from dynamo.membership import epoch_check
from dynamo.messages.membership import CONFIRM_EPOCH, EPOCH_CONFIRMED, ConfirmEpoch


def confirm(cluster, node):
    id = cluster.next_id()
    return cluster.ask(node, ConfirmEpoch(CONFIRM_EPOCH, id))


def record_responses(cluster):
    responses = []
    cluster.respond = lambda source, client, message: responses.append(message)
    return responses


def test_a_majority_suffices():
    cluster = MembershipCluster()
    cluster.stop(N3)
    assert confirm(cluster, N1).kind == EPOCH_CONFIRMED


@pytest.mark.slow
def test_a_node_that_missed_a_table_does_not_confirm_until_it_has_it():
    cluster = MembershipCluster()
    cluster.hold(N3)
    assert cluster.admin(N1, "create table", "orders", {}).verdict == "won"
    missed = cluster.held.pop(N3)
    assert confirm(cluster, N3).code == Code.WRONG_RING
    cluster.wires.extend(missed)
    cluster.settle()
    assert confirm(cluster, N3).kind == EPOCH_CONFIRMED
    assert cluster.cores[N3].config.table("orders")


def test_a_node_without_a_vote_does_not_count():
    cluster = MembershipCluster()
    cluster.stop(N3)
    cluster.lose_disk(N2)
    cluster.settle()
    responses = record_responses(cluster)
    confirm(cluster, N1)
    cluster.pass_ms(epoch_check.TIMEOUT_MS + 100)
    assert [each.code for each in responses] == [Code.NOT_SERVING]


def test_the_oldest_confirmation_gives_way(monkeypatch):
    monkeypatch.setattr(epoch_check, "CHECKS_MAX", 2)
    cluster = MembershipCluster()
    cluster.partition_network(N1)
    responses = record_responses(cluster)
    for id in 1, 2, 3:
        cluster.ask(N1, ConfirmEpoch(CONFIRM_EPOCH, id))
    assert [(each.id, each.code) for each in responses] == [(1, Code.NOT_SERVING)]
