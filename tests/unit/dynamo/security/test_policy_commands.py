"""Validation of policy commands and of the authorization settings."""

from typing import Any

import pytest
from clusters.guarded_cluster import GuardedCluster, login, make_key

from dynamo.config import ConfigError, SecurityConfig, TlsConfig
from dynamo.errors import Code
from dynamo.messages.security import POLICY_QUERY, PolicyQuery
from dynamo.security import replication


def describe(cluster: GuardedCluster) -> Any:
    return cluster.request(login("root"), PolicyQuery(POLICY_QUERY, 0)).result


@pytest.fixture
def cluster() -> GuardedCluster:
    cluster = GuardedCluster()
    cluster.add_user("alice", ("read", "cart", b"a"))
    cluster.run("create key", "alice", make_key().reveal())
    return cluster


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (("create user", "alice", ()), "already exists"),
        (("create user", "bob", ("typo",)), "unknown role 'typo'"),
        (("create user", "bob", (1,)), "not a policy command"),
        (("create user", "", ()), "1 to 63 letters"),
        (("create user", "b" * 64, ()), "1 to 63 letters"),
        (("create user", "bob\n", ()), "1 to 63 letters"),
        (("create user", "root", ()), "security.admins"),
        (("drop user", "root"), "security.admins"),
        (("create key", "root", make_key(2).reveal()), "security.admins"),
        (("drop user", "bob"), "unknown user 'bob'"),
        (("drop user", make_key().reveal()), "dks_***"),
        (("create role", "alice"), "already exists"),
        (("add role", "alice", "typo"), "unknown role"),
        (("remove role", "alice", "typo"), "has no role"),
        (("grant", "alice", "none", "cart", b""), "read, write or admin"),
        (("grant", "alice", "read", "cart*", b""), "table name"),
        (("grant", "alice", "admin", "cart", b"a"), "whole tables"),
        (("grant", "alice", "read", "cart", bytes(1025)), "1025 bytes"),
        (("revoke", "alice", "read", "cart", b""), "no grant of read on cart"),
        (("create key", "alice", make_key().reveal()), "already exists"),
        (("create key", "alice", f"{make_key(2).id}:password"), "malformed secret"),
        (("revoke key", make_key(2).id), "no access key"),
        (("limit user", "bob", 5), "unknown user"),
        (("limit user", "alice", -1), "rate of -1"),
        (("limit table", "*", 5), "table name"),
        (("limit table", "cart", "5"), "(str, str) is not a policy command"),
        (("shout",), "not a policy command"),
    ],
)
def test_a_bad_command_names_the_cause_and_changes_nothing(
    cluster: GuardedCluster, command: tuple[Any, ...], cause: str
) -> None:
    before = describe(cluster)
    response = cluster.command(*command)
    assert response.verdict == "refused"
    assert cause in response.text
    assert describe(cluster) == before


def test_the_description_has_everything_but_secrets(cluster: GuardedCluster) -> None:
    cluster.run("grant", "alice", "read", "cart", b"a")
    cluster.run("limit user", "alice", 5)
    cluster.run("limit user", "alice", 7)
    cluster.run("limit table", "cart", 9)
    key = {"id": make_key().id, "created_ms": cluster.wall_origin_ms + cluster.now_ms}
    assert describe(cluster) == {
        "admins": ("root",),
        "users": {"alice": {"roles": ["alice"], "keys": [key], "per_second": 7}},
        "roles": {"alice": [{"access": "read", "table": "cart", "prefix": b"a"}]},
        "table_limits": {"cart": 9},
    }


def test_a_reused_name_inherits_nothing(cluster: GuardedCluster) -> None:
    cluster.run("drop user", "alice")
    cluster.run("create user", "alice", ())
    assert cluster.read(login(key=make_key()), b"a") is Code.UNAUTHENTICATED
    assert cluster.read(login("alice"), b"a") is Code.PERMISSION_DENIED


def test_a_full_policy_refuses_additions_but_not_revocations(
    cluster: GuardedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication, "POLICY_BYTES_MAX", 10)
    assert "would exceed" in cluster.command("create role", "more").text
    cluster.run("revoke key", make_key().id)


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"authorization": True}, "disabled or permissive or required"),
        ({"authorization": "permissive"}, "needs TLS"),
        ({"authorization": "required", "tls": TlsConfig("optional")}, "pose as a node"),
        ({"admins": []}, "at least one"),
        ({"admins": "root"}, "must list"),
        ({"admins": ["two words"]}, "1 to 63 letters"),
    ],
)
def test_unsafe_settings_are_rejected(settings: dict[str, Any], cause: str) -> None:
    with pytest.raises(ConfigError, match=cause):
        SecurityConfig(**settings)


@pytest.mark.parametrize("mode", ["disabled", "permissive", "required"])
def test_certificates_become_optional_only_once_roles_are_enforced(mode: Any) -> None:
    security = SecurityConfig(tls=TlsConfig(), authorization=mode)
    assert security.requires_client_certificates == (mode != "required")
