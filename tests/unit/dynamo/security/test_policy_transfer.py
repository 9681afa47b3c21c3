"""Exporting a policy, and importing it into a cluster that has one of its own."""

from typing import Any

import pytest
from clusters.guarded_cluster import N1, GuardedCluster, login, make_key
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import Code
from dynamo.messages.permissions import Access
from dynamo.messages.security import POLICY_EXPORT, POLICY_IMPORT, PolicyExport, PolicyImport
from dynamo.security.access_keys import hash_secret
from dynamo.security.policy import (
    EMPTY_POLICY,
    Fact,
    Grant,
    Key,
    Membership,
    Policy,
    Role,
    TableLimit,
    User,
    UserLimit,
)
from dynamo.security.transfer import find_leftovers, plan_import

KEY = make_key()
APP = [
    User("app"),
    Role("shop"),
    Membership("app", "shop"),
    Grant("shop", Access.READ, "cart", b""),
    Key("app", KEY.id, KEY.secret, 1),
]


def build(*facts: Fact) -> Policy:
    return EMPTY_POLICY.changed("old", facts, ())


def load(cluster: GuardedCluster, policy: bytes) -> Any:
    return cluster.request(login("root"), PolicyImport(POLICY_IMPORT, 0, policy))


def export(cluster: GuardedCluster, with_secrets: bool) -> bytes:
    response = cluster.request(login("root"), PolicyExport(POLICY_EXPORT, 0, with_secrets))
    assert KEY.secret not in repr(response)
    return response.result["policy"]


def find_grants(policy: Policy, user: str) -> set[tuple[Access, str]]:
    roles = {each.role for each in policy.find(Membership) if each.user == user}
    roles &= {each.role for each in policy.find(Role)}
    return {(each.access, each.table) for each in policy.find(Grant) if each.role in roles}


def policies(first_key: int) -> st.SearchStrategy[Policy]:
    users, roles = st.sampled_from(["ann", "bob", "root"]), st.sampled_from(["a", "b"])
    keys = st.integers(first_key, first_key + 2).map(make_key)
    facts = st.one_of(
        st.builds(User, users),
        st.builds(Role, roles),
        st.builds(Membership, users, roles),
        st.builds(Grant, roles, st.just(Access.READ), st.sampled_from("xy"), st.just(b"")),
        st.builds(lambda user, key: Key(user, key.id, key.secret, 0), users, keys),
        st.builds(UserLimit, users, st.integers(1, 2)),
    )
    return st.lists(facts, min_size=8, max_size=24).map(lambda facts: build(*facts))


@pytest.mark.compiled
@pytest.mark.slow
@given(policies(1), policies(4))
def test_import_changes_no_existing_user_and_raises_no_saved_one(
    present: Policy, saved: Policy
) -> None:
    added, _ = plan_import(present, saved, ["root"], has_users=True)
    after = present.changed("new", added, find_leftovers(present, added))
    assert not any(getattr(fact, "user", None) == "root" for fact in added)
    for user in ("ann", "bob"):
        if User(user) in present:
            assert find_grants(after, user) == find_grants(present, user)
            assert not any(isinstance(fact, UserLimit) and fact.user == user for fact in added)
        if any(isinstance(fact, User | Key) and fact.user == user for fact in added):
            assert find_grants(after, user) <= find_grants(saved, user)
    assert plan_import(after, saved, ["root"], has_users=True).added == []


def test_hash_verifies_a_secret_on_every_node_but_is_none() -> None:
    old, new = GuardedCluster(), GuardedCluster(3)
    load(old, build(*APP).encoded)
    assert KEY.secret.encode() in export(old, True)
    hashed = export(old, False)
    assert KEY.secret.encode() not in hashed
    assert load(new, hashed).verdict == "done"
    assert {new.read(login(key=KEY), at=node) for node in new.cores} == {None}
    for secret in (hash_secret(KEY.secret), make_key(2).secret):
        assert new.read(login(key=type(KEY)(KEY.id, secret))) is Code.UNAUTHENTICATED


def test_node_without_authorization_takes_no_user_and_gives_no_secret() -> None:
    cluster = GuardedCluster(mode="disabled")
    response = load(cluster, build(*APP, TableLimit("cart", 5)).encoded)
    assert (response.result["added"], len(response.result["skipped"])) == ({"TableLimit": 1}, 1)
    cluster.cores[N1].policies.policy = build(*APP)
    assert KEY.secret.encode() not in export(cluster, True)


@pytest.mark.parametrize(
    "fact",
    [
        User("no spaces"),
        TableLimit("cart", 0),
        UserLimit("app", -1),
        Grant("shop", Access.NONE, "cart", b""),
        Key("app", KEY.id, "", 0),
        None,
    ],
)
def test_malformed_policy_is_refused_whole(fact: Fact | None) -> None:
    cluster = GuardedCluster()
    assert load(cluster, build(*APP, fact).encoded if fact else b"\x01").verdict == "refused"
    assert not cluster.cores[N1].policies.policy.facts
