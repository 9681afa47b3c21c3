"""The period in which a user who lost `tx-tokens` still finds its shared tokens."""

from dataclasses import replace

import pytest
from clusters.guarded_cluster import N1, GuardedCluster, login

from dynamo.messages.permissions import Access
from dynamo.security.policy import EMPTY_POLICY, Grant, Membership, Role, SharedTokens, User
from dynamo.security.token_scopes import HANDOVER_MS, make_private, plan_handovers, remove_handovers
from dynamo_node.transactions.callers import GuardedCaller

TOKENS, MEMBER = Grant("old", Access.WRITE, "tx-tokens", b""), Membership("alice", "old")
BEFORE = EMPTY_POLICY.changed("n1", [User("alice"), User("bob"), Role("old"), TOKENS, MEMBER], [])


@pytest.mark.parametrize("removed", [TOKENS, MEMBER])
def test_only_users_who_lose_the_table_get_a_handover_and_it_ends(removed):
    after = BEFORE.changed("n1", [], [removed])
    added, ended = plan_handovers(BEFORE, after, 1000)
    assert (added, ended) == ([SharedTokens("alice", 1000 + HANDOVER_MS)], [])
    later = after.changed("n1", added, [])
    assert plan_handovers(later, later, 999 + HANDOVER_MS) == ([], [])
    assert plan_handovers(later, later, 1000 + HANDOVER_MS) == ([], added)
    assert remove_handovers(later).facts == after.facts


def test_a_dropped_user_leaves_nothing_to_the_next_owner_of_its_name():
    after = BEFORE.changed("n1", [], [User("alice"), MEMBER])
    assert plan_handovers(BEFORE, after, 0) == ([], [])


def test_a_token_is_found_while_authorization_is_switched_on():
    cluster, token = GuardedCluster(mode="permissive"), bytes(16)
    alice, private = cluster.add_user("alice"), make_private(token, "alice")

    def scope(session):
        return GuardedCaller(cluster.guards[N1], session).scope_token(token)

    assert scope(login()) == (token, b"")
    assert scope(alice) == (private, token)
    security = replace(cluster.config.security, authorization="required")
    cluster.config = replace(cluster.config, security=security)
    for stored, also_searched in (private, token), (private, token), (private, b""):
        cluster.restart(N1)
        cluster.settle()
        assert scope(login("alice")) == (stored, also_searched)
        cluster.now_ms += HANDOVER_MS + 1


def test_a_users_token_is_found_by_a_node_that_was_switched_much_earlier():
    cluster, token = GuardedCluster(2, mode="permissive"), bytes(16)
    alice = cluster.add_user("alice")

    def scope(node):
        return GuardedCaller(cluster.guards[node], alice).scope_token(token)

    security = replace(cluster.config.security, authorization="required")
    cluster.config = replace(cluster.config, security=security)
    for node in cluster.guards:
        cluster.now_ms += 3 * HANDOVER_MS
        cluster.restart(node)
        cluster.link_all()
        cluster.settle()
    stored, _ = scope(node)
    assert scope(N1) == (make_private(token, "alice"), b"")
    assert stored in scope(N1)
