"""A removal wins over the additions that missed it, and a later addition still works."""

from itertools import combinations, permutations

import pytest
from clusters.guarded_cluster import N1, N2, N3, GuardedCluster, login, make_key
from hypothesis import given
from hypothesis import strategies as st

from dynamo.messages.security import POLICY_EXPORT, PolicyExport
from dynamo.security.commands import describe_policy
from dynamo.security.policy import EMPTY_POLICY, Policy, Removal, User
from dynamo.security.removals import merge_policies, plan_removals
from dynamo_client.backups.users import merge_exports

GRANT, REVOKE = (("grant", "shop", "write", "*", b""), ("revoke", "shop", "write", "*", b""))
KEY = ("create key", "alice", make_key().reveal())
PAIRS = [
    (GRANT, REVOKE),
    (KEY, ("revoke key", make_key().id)),
    (("add role", "alice", "shop"), ("remove role", "alice", "shop")),
    (("create user", "bob", ("shop",)), ("drop user", "bob")),
    (("create role", "staff"), ("drop role", "staff")),
    *((("limit user", "alice", 1), ("limit user", "alice", rate)) for rate in (0, 9)),
    *((("limit table", "cart", 1), ("limit table", "cart", rate)) for rate in (0, 9)),
]


@pytest.fixture
def cluster() -> GuardedCluster:
    cluster = GuardedCluster(5)
    cluster.run("create role", "shop")
    cluster.run("create user", "alice", ())
    return cluster


def isolate(cluster: GuardedCluster) -> None:
    for node in list(cluster.cores)[1:]:
        cluster.unlink(N1, node, "cut")


def reconnect(cluster: GuardedCluster) -> None:
    for node in list(cluster.cores)[1:]:
        cluster.link(N1, node)


def heal(cluster: GuardedCluster) -> dict:
    reconnect(cluster)
    cluster.settle()
    assert len({core.policies.policy.encoded for core in cluster.cores.values()}) == 1
    return describe(cluster)


def describe(cluster: GuardedCluster) -> dict:
    return describe_policy(cluster.cores[N2].policies.policy)


def retry_and_undo(cluster: GuardedCluster, addition: tuple, removal: tuple) -> None:
    isolate(cluster)
    assert cluster.command(*addition).verdict == "open"
    cluster.now_ms += 5
    cluster.run(*addition, at=N2)
    cluster.run(*removal, at=N3)


@pytest.mark.parametrize(("addition", "removal"), PAIRS, ids=lambda command: command[0])
def test_an_unconfirmed_addition_does_not_return(
    cluster: GuardedCluster, addition: tuple, removal: tuple
) -> None:
    retry_and_undo(cluster, addition, removal)
    cluster.run("create role", "unrelated", at=N3)  # This must not collect the tombstone.
    cluster.restart(N1)
    expected = describe(cluster)
    assert heal(cluster) == expected
    cluster.run(*addition)
    assert describe(cluster) != expected


def test_a_grant_after_the_revocation_survives(cluster: GuardedCluster) -> None:
    retry_and_undo(cluster, GRANT, REVOKE)
    cluster.run(*GRANT, at=N2)
    assert heal(cluster)["roles"]["shop"]


def test_an_unconfirmed_revocation_also_wins(cluster: GuardedCluster) -> None:
    cluster.run(*GRANT)
    isolate(cluster)
    assert cluster.command(*REVOKE).verdict == "open"
    cluster.run(*GRANT, at=N2)
    assert not heal(cluster)["roles"]["shop"]


def test_a_reused_name_inherits_nothing_from_the_other_side(cluster: GuardedCluster) -> None:
    isolate(cluster)
    assert {cluster.command(*each).verdict for each in (KEY, GRANT)} == {"open"}
    cluster.run("drop user", "alice", at=N2)
    cluster.run("drop role", "shop", at=N2)
    cluster.run("create role", "shop", at=N2)
    cluster.run("create user", "alice", ("shop",), at=N2)
    expected = describe(cluster)
    assert heal(cluster) == expected


def test_rates_that_replace_each_other_leave_the_lower(cluster: GuardedCluster) -> None:
    cluster.run("limit table", "cart", 5)
    retry_and_undo(cluster, ("limit table", "cart", 9), ("limit table", "cart", 5))
    assert heal(cluster)["table_limits"] == {"cart": 5}


def test_an_overridden_grant_is_not_acknowledged(cluster: GuardedCluster) -> None:
    retry_and_undo(cluster, GRANT, REVOKE)
    reconnect(cluster)
    assert cluster.command(*GRANT).verdict == "open"
    assert not describe(cluster)["roles"]["shop"]
    cluster.run(*GRANT)
    assert describe(cluster)["roles"]["shop"]


def test_tombstones_are_collected_once_all_members_agree(cluster: GuardedCluster) -> None:
    retry_and_undo(cluster, GRANT, REVOKE)
    heal(cluster)
    cluster.run("create role", "unrelated")
    assert not any(core.policies.policy.find(Removal) for core in cluster.cores.values())


def test_a_backup_has_neither_the_grant_nor_a_tombstone(cluster: GuardedCluster) -> None:
    retry_and_undo(cluster, GRANT, REVOKE)
    request = PolicyExport(POLICY_EXPORT, 0, False)
    exports = [cluster.request(login("root"), request, at).result for at in (N1, N2, N3)]
    assert not any(Policy.decoded(each["policy"]).find(Removal) for each in exports)
    for saved in map(merge_exports, permutations(exports)):
        assert describe_policy(saved) == describe(cluster)
        assert not saved.find(Removal)


@given(st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from("abc+-")), min_size=20))
def test_a_fact_is_present_if_an_addition_saw_every_removal(steps: list[tuple[str, str]]) -> None:
    fact, policies = User("alice"), dict.fromkeys("abc", EMPTY_POLICY)
    seen, additions, removals = dict.fromkeys("abc", frozenset()), {}, set()
    for number, (node, step) in enumerate(steps):
        seen[node] |= {number}
        if step == "+":
            additions[number] = seen[node]
            policies[node] = policies[node].changed(node, [fact], [fact])
        elif step == "-":
            removals.add(number)
            tombstones = plan_removals([], [fact])
            policies[node] = policies[node].changed(node, tombstones, [fact, *tombstones])
        else:
            seen[node] |= seen[step]
            policies[node] = merge_policies(policies[node], policies[step], node)
        known = [past for each, past in additions.items() if each in seen[node]]
        assert (fact in policies[node]) == any(removals & seen[node] <= past for past in known)
        for one, other in combinations(policies.values(), 2):
            assert one.version != other.version or one.facts == other.facts
