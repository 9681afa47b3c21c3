"""No server listens beyond loopback without authentication, unless its operator allows that."""

import socket
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from processes.cluster_process import ENVIRONMENT, NODE_COMMAND
from structlog.testing import capture_logs

from dynamo.config import ConfigError, SecurityConfig, TlsConfig, builtin
from dynamo.toolkit.process.child import python_command
from dynamo.toolkit.process.exposure import is_exposed
from dynamo_node.config.renderer import render
from dynamo_node.local.cluster import LocalCluster
from dynamo_node.network.exposure import check_exposure

pytestmark = pytest.mark.integration

ELSEWHERE = "192.0.2.1"
"""No address of this machine, so that even a broken check opens no port."""
EXPOSED_NODE = replace(builtin(1).nodes[0], listen_address=ELSEWHERE)
SHOP_SERVERS = ["serve ads", "vault --key-file=keys/vault", "provider --ledger=ledger", "sink"]


def start(
    command: list[str], directory: Path, **variables: str
) -> subprocess.CompletedProcess[str]:
    env = ENVIRONMENT | variables
    return subprocess.run(
        command, cwd=directory, env=env, capture_output=True, text=True, timeout=90
    )


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        *((host, True) for host in ("", "0.0.0.0", "::", "0", ELSEWHERE, "2001:db8::1", "a..b")),
        *((host, False) for host in ("127.0.0.1", "127.0.1.1", "::1", "localhost")),
    ],
)
def test_only_loopback_is_not_exposed(host: str, expected: bool) -> None:
    assert is_exposed(host) == expected


@pytest.mark.parametrize("ips", [["127.0.1.1"], ["127.0.1.1", ELSEWHERE]])
def test_a_name_is_exposed_if_one_of_its_addresses_is(
    ips: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, (ip, 0)) for ip in ips])
    assert is_exposed("db1") == (ELSEWHERE in ips)


@pytest.mark.parametrize(
    "security",
    [
        SecurityConfig(),
        SecurityConfig(TlsConfig(mode="optional")),
        SecurityConfig(TlsConfig(mode="optional"), authorization="permissive"),
        SecurityConfig(TlsConfig(client_certificates="optional")),
        SecurityConfig(TlsConfig(client_certificates="optional"), authorization="permissive"),
    ],
)
def test_a_node_that_serves_anonymous_clients_needs_consent(security: SecurityConfig) -> None:
    with pytest.raises(ConfigError, match="--allow-unauthenticated"):
        check_exposure(security, EXPOSED_NODE, allows_unauthenticated=False)
    with capture_logs() as logs:
        check_exposure(security, builtin(1).nodes[0], allows_unauthenticated=False)
        check_exposure(security, EXPOSED_NODE, allows_unauthenticated=True)
    assert [each["address"] for each in logs] == [ELSEWHERE]


@pytest.mark.parametrize("is_allowed", [False, True])
@pytest.mark.parametrize("authorization", ["disabled", "permissive", "required"])
def test_a_node_that_authenticates_needs_none(authorization: str, is_allowed: bool) -> None:
    security = SecurityConfig(TlsConfig(), authorization=authorization)
    with capture_logs() as logs:
        check_exposure(security, EXPOSED_NODE, allows_unauthenticated=is_allowed)
    assert not logs


def test_a_node_refuses_before_it_claims_its_directory(tmp_path: Path) -> None:
    config = replace(builtin(1), id="ab" * 8, nodes=(EXPOSED_NODE,))
    (tmp_path / "cluster.yml").write_text(render(config))
    command = [*NODE_COMMAND, "run", "--auto", "--config=cluster.yml", "--name=n1"]
    refused = start(command, tmp_path, DYNAMO_NODE_ALLOW_UNAUTHENTICATED="0")
    assert (refused.returncode, "--allow-unauthenticated" in refused.stderr) == (2, True)
    assert not (tmp_path / "data").exists()
    allowed = start(command, tmp_path, DYNAMO_NODE_ALLOW_UNAUTHENTICATED="1")
    assert (allowed.returncode, "no authentication" in allowed.stderr) == (1, True)


@pytest.mark.parametrize("words", SHOP_SERVERS)
def test_a_shop_server_without_credentials_needs_consent(words: str, tmp_path: Path) -> None:
    (tmp_path / "keys").mkdir()
    (tmp_path / "keys/vault").write_text("ab" * 32)
    (tmp_path / "keys/vault").chmod(0o600)
    command = [*python_command("dynamo_shop"), *words.split(), f"--host={ELSEWHERE}"]
    refused = start(command, tmp_path)
    assert (refused.returncode, "--allow-unauthenticated" in refused.stderr) == (2, True)
    if "vault" not in words:  # It would first wait for a store.
        allowed = start(command, tmp_path, DYNAMO_SHOP_ALLOW_UNAUTHENTICATED="1")
        output = allowed.stdout + allowed.stderr
        assert (allowed.returncode, "no authentication" in output) == (1, True), output


def test_a_cluster_for_tests_ignores_where_its_configuration_listens() -> None:
    node = replace(EXPOSED_NODE, listen_port=7300)
    (placed,) = LocalCluster(config=replace(builtin(1), nodes=(node,))).config.nodes
    assert (placed.listens_at, placed.ports()[0]) == ("127.0.0.1", placed.port)
