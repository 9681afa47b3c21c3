"""The directory, port checks and output of `dynamo-node up`."""

import json
import os
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.config import ClusterConfig, ConfigError, builtin
from dynamo.model.types import TableId
from dynamo.toolkit.process.ports import reserve_port
from dynamo_node.config.loader import load
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.local.ports import require_free
from dynamo_node.local.reporter import StatusReporter
from dynamo_node.local.secure import secure_config
from dynamo_node.runtime.directory import CannotStart, cluster_id, node_directory


def adopted(path: Path, config: ClusterConfig | None = None) -> ClusterDirectory:
    directory = ClusterDirectory(path)
    directory.adopt(config or builtin())
    return directory


def serve_once(path: Path, *names: str) -> None:
    """As if these nodes had been started and had served."""
    directory = adopted(path)
    for name in names:
        (path / name).mkdir()
        directory.mark_bootstrapped(name)


def test_a_new_cluster_gets_an_id_that_stays(tmp_path: Path) -> None:
    first = ClusterDirectory(tmp_path).adopt(builtin())
    assert len(first.id) == 32
    assert load(tmp_path / "cluster.yml") == first
    assert [node.data for node in first.nodes] == [str(tmp_path / f"n{i}") for i in (1, 2, 3)]
    assert ClusterDirectory(tmp_path).adopt(builtin(port=8000)).id == first.id
    assert first.id != ClusterDirectory(tmp_path / "other").adopt(builtin()).id


def test_only_a_new_directory_is_encrypted_and_it_stays_so(tmp_path: Path) -> None:
    serve_once(tmp_path / "old", "n1")
    old = ClusterDirectory(tmp_path / "old").adopt(builtin(), encrypts_new=True)
    assert old.security == builtin().security

    ClusterDirectory(tmp_path / "new").adopt(builtin(), encrypts_new=True)
    key = (tmp_path / "new/encryption.key").read_bytes()
    moved = (tmp_path / "new").rename(tmp_path / "moved")
    security = ClusterDirectory(moved).adopt(builtin()).security
    assert Path(security.encryption_key_file).read_bytes() == key
    assert not security.plaintext_copies

    allowing = replace(builtin(), security=replace(builtin().security, plaintext_copies=True))
    ClusterDirectory(moved).adopt(allowing)
    assert ClusterDirectory(moved).adopt(builtin()).security.plaintext_copies

    ClusterDirectory(moved).adopt(secure_config(builtin(), moved))
    security = ClusterDirectory(moved).adopt(builtin(), encrypts_new=True).security
    assert Path(security.encryption_key_file).read_bytes() == key
    assert not security.plaintext_copies


def test_only_nodes_that_were_never_ready_bootstrap(tmp_path: Path) -> None:
    directory = adopted(tmp_path)
    assert all(directory.needs_bootstrap(name) for name in ("n1", "n2", "n3"))
    (tmp_path / "n1").mkdir()
    directory.mark_bootstrapped("n1")
    again = adopted(tmp_path)
    assert [again.needs_bootstrap(name) for name in ("n1", "n2", "n3")] == [False, True, True]


def test_lost_directory_is_not_bootstrapped(tmp_path: Path) -> None:
    serve_once(tmp_path, "n1", "n2", "n3")
    (tmp_path / "n2").rmdir()
    assert not adopted(tmp_path).needs_bootstrap("n2")


def test_manually_started_cluster_is_not_bootstrapped(tmp_path: Path) -> None:
    (tmp_path / "n1").mkdir()
    directory = adopted(tmp_path)
    assert not any(directory.needs_bootstrap(name) for name in ("n1", "n2", "n3"))


def test_nothing_to_rebuild_from_is_refused(tmp_path: Path) -> None:
    serve_once(tmp_path, "n1", "n2", "n3")
    for name in ("n1", "n2", "n3"):
        (tmp_path / name).rmdir()
    with pytest.raises(CannotStart, match="there is nothing to rebuild from"):
        adopted(tmp_path)


def test_another_cluster_in_the_directory_is_refused(tmp_path: Path) -> None:
    adopted(tmp_path)
    config = builtin()
    with pytest.raises(ConfigError, match=r"a cluster of n1, n2, n3, not of 5 nodes \(n1 … n5\)"):
        adopted(tmp_path, builtin(5))
    with pytest.raises(ConfigError, match="was created with Q=256"):
        adopted(tmp_path, replace(config, partitions=512))
    with pytest.raises(ConfigError, match="belongs to cluster"):
        adopted(tmp_path, builtin(id="0" * 16))


def test_a_growth_must_be_requested_and_then_resumes(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="holds no cluster"):
        ClusterDirectory(tmp_path).adopt(builtin(), grows=True)
    adopted(tmp_path, builtin(1))
    with pytest.raises(ConfigError, match="--nodes 1, add nodes with --grow"):
        adopted(tmp_path)
    with pytest.raises(ConfigError, match="dynamo region"):
        ClusterDirectory(tmp_path).adopt(builtin(regions="eu,us"), grows=True)
    ClusterDirectory(tmp_path).adopt(builtin(), grows=True)
    resumed = adopted(tmp_path)
    assert resumed.added == ["n2", "n3"]
    assert not any(map(resumed.needs_bootstrap, resumed.added))
    resumed.mark_grown()
    assert adopted(tmp_path).added == []
    with pytest.raises(ConfigError, match="not of n1, n2;"):
        ClusterDirectory(tmp_path).adopt(builtin(2), grows=True)


def test_a_table_keeps_its_id(tmp_path: Path) -> None:
    adopted(tmp_path)
    cart, session = builtin().tables[:2]
    with pytest.raises(ConfigError, match="1 is the id of cart in"):
        adopted(tmp_path, replace(builtin(), tables=(replace(cart, name="basket"),)))
    with pytest.raises(ConfigError, match="9 was 2 in"):
        adopted(tmp_path, replace(builtin(), tables=(replace(session, id=TableId(9)),)))
    adopted(tmp_path, replace(builtin(), tables=(session,)))


def test_cluster_id_is_persistent(tmp_path: Path) -> None:
    id = cluster_id(tmp_path / "new")
    assert cluster_id(tmp_path / "new") == cluster_id(tmp_path / "new", id) == id
    assert cluster_id(tmp_path / "given", "ab" * 8) == "ab" * 8
    assert sorted(file.name for file in (tmp_path / "new").iterdir()) == ["cluster-id"]


def test_a_directory_has_one_owner(tmp_path: Path) -> None:
    with ClusterDirectory(tmp_path).lock():
        refusal = (
            rf"is in use by another `dynamo-node up` or an embedded store \(pid {os.getpid()}\)"
        )
        with pytest.raises(CannotStart, match=refusal), ClusterDirectory(tmp_path).lock():
            pass
    with ClusterDirectory(tmp_path).lock():
        pass


def test_a_directory_that_cannot_be_made(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(CannotStart, match="cannot be used"), node_directory(tmp_path / "file"):
        pass


def test_pid_file_is_written_and_removed(tmp_path: Path) -> None:
    pid = tmp_path / "n1" / "node.pid"
    with node_directory(tmp_path / "n1"):
        assert pid.read_text(encoding="ascii") == f"{os.getpid()}\n"
        refusal = "in use by another node"
        with pytest.raises(CannotStart, match=refusal), node_directory(tmp_path / "n1"):
            pass
        assert pid.exists()
    assert not pid.exists()


def test_port_conflict_gives_a_remedy() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        node = replace(builtin(1).nodes[0], port=reserve_port(), grpc_port=port)
        text = rf"n1's gRPC port {port} on 127.0.0.1 is in use; .* with --port"
        with pytest.raises(CannotStart, match=text):
            require_free([node])


def test_an_address_of_another_machine_is_named() -> None:
    node = replace(builtin(1).nodes[0], address="192.0.2.1")
    with pytest.raises(CannotStart, match=r"192\.0\.2\.1 cannot be used: not a local address"):
        require_free([node])


def test_free_ports_are_fine() -> None:
    frames, grpc, metrics = (reserve_port() for _ in range(3))
    node = replace(builtin(1).nodes[0], port=frames, grpc_port=grpc, metrics_port=metrics)
    require_free([node])


def test_ready_file_and_banner(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    directory, ready = ClusterDirectory(tmp_path / "data"), tmp_path / "ready.json"
    config = directory.adopt(builtin(2, port=8000))
    ready.write_text("of an earlier run", encoding="ascii")
    reporter = StatusReporter(config, directory, ready)
    reporter.prepare()
    assert not ready.exists()
    reporter.on_all_ready({"n1": 11, "n2": 12})
    reporter.on_all_ready({"n1": 11, "n2": 13})
    facts = json.loads(ready.read_text(encoding="utf-8"))
    assert facts["seeds"] == ["127.0.0.1:8000", "127.0.0.1:8001"]
    assert (facts["cluster"], facts["id"], facts["pid"]) == ("local", config.id, os.getpid())
    assert facts["nodes"][1] == {
        "name": "n2",
        "address": "127.0.0.1",
        "port": 8001,
        "grpc_port": 8101,
        "metrics_port": 8201,
        "pid": 13,
        "data": str(tmp_path / "data" / "n2"),
    }
    text = capsys.readouterr().out
    assert text.count("is ready; data is in") == 1
    assert "--seeds 127.0.0.1:8000 put cart alice" in text
    assert "http://127.0.0.1:8200/metrics" in text
    assert "\x1b" not in text
    reporter.remove_ready_file()
    assert not ready.exists()


def test_a_ready_file_that_cannot_be_written_is_refused_early(tmp_path: Path) -> None:
    directory = ClusterDirectory(tmp_path)
    reporter = StatusReporter(directory.adopt(builtin(1)), directory, tmp_path / "no" / "ready")
    with pytest.raises(CannotStart, match="is not a directory"):
        reporter.prepare()


def test_banner_lists_membership_changes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = ClusterDirectory(tmp_path)
    config = directory.adopt(builtin(2))
    reporter = StatusReporter(config, directory, None)
    reporter.on_ready("n1", {"members": {"n1": "127.0.0.1:7400", "n4": "127.0.0.1:7403"}})
    reporter.on_all_ready({"n1": 11, "n2": 12})
    lines = capsys.readouterr().out.splitlines()
    assert (
        "  n4  127.0.0.1:7403  joined later; start it with `dynamo-node run --name n4" in lines[3]
    )
    assert lines[4] == "  n2: no longer a member, keeps no data"


def test_output_is_prefixed_with_the_node_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = ClusterDirectory(tmp_path)
    reporter = StatusReporter(directory.adopt(builtin(1)), directory, None)
    reporter.on_output("n1", '{"event": "[bold]not markup[/bold]"} ' + "x" * 200)
    reporter.print_status("a word")
    lines = capsys.readouterr().err.splitlines()
    assert lines[0] == 'n1 | {"event": "[bold]not markup[/bold]"} ' + "x" * 200
    assert lines[1] == "dynamo-node up: a word"
