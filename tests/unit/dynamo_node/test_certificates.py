"""`dynamo-node certs`, the TLS settings, and the errors for unusable certificate files."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from dynamo.config import ConfigError, SecurityConfig, TlsConfig, builtin
from dynamo.errors import InvalidCertificate, InvalidRequest
from dynamo.wire.certificates import CertificateDirectory, issuing
from dynamo.wire.certificates.directory import CLUSTER_HOST
from dynamo.wire.tls import Tls, identity_from
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.cli import main
from dynamo_node.config.loader import parse, render
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.local.secure import create_secrets, secure_config
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.directory import CannotStart

Certs = Callable[..., tuple[object, str]]


@pytest.fixture
def directory(tmp_path: Path) -> CertificateDirectory:
    certificates = CertificateDirectory(tmp_path / "certs")
    certificates.initialize(builtin(2).nodes)
    return certificates


@pytest.fixture
def certs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Certs:
    """Run `dynamo-node certs`; return the exit status and the output."""

    def run(*arguments: str) -> tuple[object, str]:
        with pytest.raises(SystemExit) as exit:
            main(["certs", *arguments, "--dir", str(tmp_path / "certs")])
        return exit.value.code, "".join(capsys.readouterr())

    return run


def load(directory: CertificateDirectory, **settings: str) -> NodeTls:
    return NodeTls.load(
        SecurityConfig(tls=TlsConfig(directory=str(directory.path), **settings)), "n1"
    )


def test_the_commands_create_a_working_directory(certs: Certs, tmp_path: Path) -> None:
    assert certs("create-ca")[0] == 0
    assert certs("create-node", "n1", "*", "--host", "Bücher.example", "--host", "10.0.0.1")[0] == 0
    assert certs("create-node", "n1", "--force")[0] == 0
    assert certs("create-client", "alice@example.com")[0] == 0
    rows = {row["file"]: row for row in json.loads(certs("list", "--json")[1])["certificates"]}
    assert {file: row["role"] for file, row in rows.items()} == {
        "ca.crt": "ca",
        "client.alice@example.com.crt": "client",
        "node.crt": "node",
        "node.n1.crt": "node",
    }
    assert {"xn--bcher-kva.example", "10.0.0.1", "localhost"} < set(rows["node.n1.crt"]["hosts"])
    assert {key.stat().st_mode & 0o777 for key in tmp_path.glob("certs/*.key")} == {0o600}
    directory = CertificateDirectory(tmp_path / "certs")
    assert load(directory) is not None
    assert load(directory, cert="node.crt", key="node.key") is not None


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (("create-ca",), "exists"),
        (("create-node", "n1"), "--force"),
        (("create-node", "../n9"), "must be 1 to 64"),
        (("create-node", "n9", "--host", "db:7400"), "not a host name"),
        (("create-client", "*"), "must be 1 to 64"),
    ],
)
def test_a_refused_command_changes_no_file(
    directory: CertificateDirectory, certs: Certs, arguments: tuple[str, ...], cause: str
) -> None:
    before = {file: file.read_bytes() for file in directory.path.iterdir()}
    status, output = certs(*arguments)
    assert status == 1
    assert cause in output
    assert {file: file.read_bytes() for file in directory.path.iterdir()} == before


def test_init_renews_only_what_is_missing_or_near_expiry(
    directory: CertificateDirectory, certs: Certs
) -> None:
    directory.create_node("n2", days=5, force=True)
    directory.create_client("alice", days=5)
    directory.create_client("bob")
    (directory.path / "client.root.crt").unlink()
    created = [Path(line).name for line in certs("init")[1].splitlines()]
    assert created == ["client.root.crt", "client.alice.crt", "node.n2.crt"]
    assert "up to date" in certs("init")[1]


@pytest.mark.parametrize("command", ["renew", "init --force"])
def test_renewal_covers_exactly_the_directorys_certificates(
    certs: Certs, tmp_path: Path, command: str
) -> None:
    directory = CertificateDirectory(tmp_path / "certs")
    directory.initialize([replace(builtin(1).nodes[0], name="db1", address="db1.example")])
    directory.create_node("*", ["10.0.0.1"])
    shutil.copy(directory.create_client("alice.b").cert, directory.path / "client.copy.crt")

    def list_holders() -> list[tuple[object, ...]]:
        return [(*each[:3], set(each.hosts)) for each in directory.summarize()]

    holders, before = list_holders(), {at: at.read_bytes() for at in directory.path.iterdir()}
    status, output = certs(*command.split())
    assert (status, list_holders()) == (0, holders)
    kept = {file.name for file, content in before.items() if file.read_bytes() == content}
    assert kept == {"ca.crt", "ca.key", "client.copy.crt"}
    assert f"skipped {directory.path / 'client.copy.crt'}" in output


def test_only_init_fills_a_new_directory(certs: Certs, tmp_path: Path) -> None:
    assert certs("renew")[0] == 1
    assert not (tmp_path / "certs").exists()
    assert certs("init")[0] == 0
    assert len([*tmp_path.glob("certs/node.n[123].crt")]) == 3


def test_init_follows_new_and_moved_nodes(directory: CertificateDirectory) -> None:
    n1, n2, n3 = builtin(3).nodes
    nodes = n1, replace(n2, address="New.example."), n3
    moved, added = directory.initialize(nodes)
    assert (moved.name, added.name) == ("node.n2.crt", "node.n3.crt")
    assert "new.example" in directory.find_holders()[moved].hosts
    assert directory.initialize(nodes) == []


@pytest.fixture
def outdated(tmp_path: Path) -> CertificateDirectory:
    """A directory whose node certificates lack the cluster's host name."""
    directory = CertificateDirectory(tmp_path / "certs")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dynamo.wire.certificates.directory.CLUSTER_HOST", "db.example")
        directory.initialize(builtin(1).nodes)
        directory.create_node("*")
    return directory


def list_files_with(host: str, directory: CertificateDirectory) -> list[str]:
    return [each.file for each in directory.summarize() if host in each.hosts]


@pytest.mark.parametrize("command", ["init", "renew", "create-node n1 * --force"])
def test_each_renewal_gives_only_nodes_the_clusters_host_name(
    outdated: CertificateDirectory, certs: Certs, command: str
) -> None:
    assert certs(*command.split())[0] == 0
    for host in (CLUSTER_HOST, "db.example"):
        assert list_files_with(host, outdated) == ["node.crt", "node.n1.crt"]
    assert "up to date" in certs("init")[1]


@pytest.mark.parametrize("name", ["n1", "*"])
def test_adding_the_clusters_host_name_keeps_a_longer_validity(
    outdated: CertificateDirectory, certs: Certs, name: str
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dynamo.wire.certificates.directory.CLUSTER_HOST", "db.example")
        file = Path(outdated.create_node(name, days=2000, force=True).cert)
    before = outdated.find_holders()[file]
    assert certs("init")[0] == 0
    after = outdated.find_holders()[file]
    assert CLUSTER_HOST in after.hosts
    assert abs(after.expires - before.expires).days == 0


@pytest.mark.parametrize("ca_key", ["present", "absent", "rotated"])
def test_up_adds_the_clusters_host_name_only_with_the_same_ca(
    outdated: CertificateDirectory, tmp_path: Path, ca_key: str
) -> None:
    if ca_key == "absent":
        (outdated.path / "ca.key").unlink()
    elif ca_key == "rotated":  # Clients may not trust the new CA yet.
        outdated.create_ca(rotate=True)
    create_secrets(builtin(1), tmp_path)
    assert list_files_with(CLUSTER_HOST, outdated) == ["node.n1.crt"] * (ca_key == "present")
    assert load(outdated) is not None


def test_a_ca_is_retired_only_once_nothing_needs_it(
    directory: CertificateDirectory, certs: Certs
) -> None:
    assert certs("create-ca", "--rotate")[0] == 0
    assert len(load(directory).credentials.trusted) == 2
    assert "signed by an old CA" in certs("retire-ca")[1]
    assert certs("init", "--force")[0] == certs("retire-ca")[0] == 0
    assert len(load(directory).credentials.trusted) == 1


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"ca": "absent"}, "CA file .*absent cannot be read: No such file"),
        ({"ca": "ca.key"}, "CA file .* has no certificate in PEM format"),
        ({"ca": "."}, "not a regular file"),
        ({"ca": "pipe"}, "not a regular file"),
        ({"ca": "other/ca.crt"}, "node.n1.crt is not signed by a trusted CA"),
        ({"cert": "damaged.crt"}, "certificate file .* is damaged"),
        ({"key": "damaged.key"}, "key file .* is damaged"),
        ({"key": "ca.crt"}, "has no private key in PEM format"),
        ({"key": "node.n2.key"}, "does not match"),
        ({"key": "locked.key"}, "has a passphrase"),
        ({"cert": "node.n2.crt", "key": "node.n2.key"}, "of node 'n2', not .*dynamo://node/n1"),
        ({"cert": "client.root.crt", "key": "client.root.key"}, "extended key usage"),
    ],
)
def test_a_node_names_what_is_wrong_with_its_files(
    directory: CertificateDirectory, settings: dict[str, str], cause: str
) -> None:
    path = directory.path
    CertificateDirectory(path / "other").create_ca()
    os.mkfifo(path / "pipe")
    for suffix in ("crt", "key"):
        lines = (path / f"node.n1.{suffix}").read_text().splitlines(keepends=True)
        (path / f"damaged.{suffix}").write_text("".join([lines[0], *lines[2:]]))
    key = serialization.load_pem_private_key((path / "node.n1.key").read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"secret")
    (path / "locked.key").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    with pytest.raises(CannotStart, match=cause):
        load(directory, **settings)


def test_a_node_refuses_a_certificate_outside_its_validity(
    directory: CertificateDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory.create_node("n1", days=-1, force=True)
    with pytest.raises(CannotStart, match="has expired"):
        load(directory)
    monkeypatch.setattr(issuing, "BACKDATE", timedelta(days=-1))
    directory.create_node("n1", force=True)
    with pytest.raises(CannotStart, match="not valid yet"):
        load(directory)


def test_only_the_uri_makes_a_certificate_a_nodes() -> None:
    lookalikes = [("DNS", "dynamo://node/n1"), ("URI", "x:dynamo://node/n1"), ("DNS", "n1")]
    subject = [[("commonName", "dynamo://node/n1")]]
    identity = identity_from({"subject": subject, "subjectAltName": lookalikes})
    assert (identity.role, identity.is_node("n1")) == ("client", False)
    assert not identity_from({"subject": [[("commonName", "*")]]}).is_node("n1")
    assert identity_from({"subject": [[("commonName", n)] for n in ("root", "eve")]}).name == ""


def test_bad_client_arguments_are_refused_without_showing_a_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pem = "-----BEGIN PRIVATE KEY-----\nsecret"
    for files in [("",), ("ca", None, "key"), ("ca", "cert", pem), ("ca", "cert", pem.encode())]:
        with pytest.raises(InvalidCertificate) as raised:
            Tls(*files)
        assert "secret" not in str(raised.value)
    with pytest.raises(InvalidRequest, match="pass Tls"):
        connect("127.0.0.1:1", tls=True)
    monkeypatch.setenv("DYNAMO_TLS_CERT", "client.crt")
    with pytest.raises(InvalidCertificate, match="without a CA"):
        connect("127.0.0.1:1")


def test_the_settings_round_trip_and_an_empty_section_turns_tls_on() -> None:
    plain = render(builtin())
    assert "security:" not in plain
    assert parse(plain + "security:\n  tls:\n").security.tls == TlsConfig()
    for tls in (TlsConfig(), TlsConfig("optional", "a b", cert="{name}.pem")):
        config = replace(builtin(), security=SecurityConfig(tls=tls))
        assert parse(render(config)) == config
    for text in ("{tls: true}", "{tls: {mode: off}}", "{tls: {ca: 1}}", "{tls: {crt: a}}"):
        with pytest.raises(ConfigError, match=r"security\.tls"):
            parse(f"{plain}security: {text}\n")


def test_a_secure_directory_stays_secure_even_if_moved(tmp_path: Path) -> None:
    ClusterDirectory(tmp_path / "a").adopt(secure_config(builtin(1), tmp_path / "a"))
    ca = (tmp_path / "a/certs/ca.crt").read_bytes()
    moved = (tmp_path / "a").rename(tmp_path / "b")
    config = ClusterDirectory(moved).adopt(builtin(1))
    assert config.security == secure_config(builtin(1), moved).security
    assert (moved / "certs/ca.crt").read_bytes() == ca


@pytest.mark.long
@pytest.mark.external
@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")
async def test_rsa_certificates_from_openssl_with_an_intermediate(tmp_path: Path) -> None:
    def issue(name: str, issuer: str, *extensions: str) -> None:
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -config /dev/null"
        command += f" -keyout {name}.key -out {name}.crt"
        command += f" -CA {issuer}.crt -CAkey {issuer}.key" if issuer else ""
        command += "".join(f" -addext {extension}" for extension in extensions)
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
        if issuer == "middle":
            with (tmp_path / f"{name}.crt").open("a") as chain:
                chain.write((tmp_path / "middle.crt").read_text())

    issue("ca", "", "basicConstraints=CA:true")
    issue("middle", "ca", "basicConstraints=CA:true")
    issue("tls", "middle", "subjectAltName=URI:dynamo://node/*")
    issue("alice", "middle", "extendedKeyUsage=clientAuth")
    security = SecurityConfig(tls=TlsConfig(directory=str(tmp_path), cert="tls.crt", key="tls.key"))
    async with (
        LocalCluster(config=replace(builtin(2), security=security)) as cluster,
        connect(cluster.seeds, tls=Tls(tmp_path / "ca.crt", tmp_path / "alice.crt")) as db,
    ):
        await db.table("cart").put("k", 1, w=2, timeout_ms=15_000)
        assert (await db.table("cart").get("k", timeout_ms=15_000)).value == 1
