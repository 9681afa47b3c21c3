"""`dynamo-node run` with a fake daemon: directory, cluster id and exit."""

import asyncio
import json
import logging
import os
import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import structlog

from dynamo.config import ClusterConfig, ConfigError, builtin
from dynamo.errors import StorageFailed
from dynamo.kernel.node_core import RejoinRequired
from dynamo.model.types import NodeId
from dynamo_node.local.cluster import LocalCluster
from dynamo_node.runtime.directory import CannotStart, node_directory
from dynamo_node.runtime.join import fetch_topology
from dynamo_node.runtime.run import RunOptions, resolve_config, run

ID = "ab" * 8


@pytest.fixture(autouse=True)
def _logging_restored() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.reset_defaults()


class Daemon:
    """Records its arguments and directory, reports readiness, then returns or raises `end`."""

    def __init__(self, end: Exception | None = None) -> None:
        self.end = end
        self.config: ClusterConfig | None = None
        self.bootstrap = False
        self.files: list[str] = []

    async def serve(
        self,
        config: ClusterConfig,
        name: str,
        *,
        bootstrap: bool,
        ready: Callable[[dict[str, Any]], None],
    ) -> None:
        self.config, self.bootstrap = config, bootstrap
        self.files = sorted(os.listdir(config.node(name).data))
        ready({"port": config.node(name).port})
        if self.end:
            raise self.end


def test_a_node_owns_its_directory_while_it_serves(tmp_path: Path) -> None:
    daemon, data = Daemon(), tmp_path / "n1"
    options = RunOptions(builtin(), "n1", bootstrap=True, data=data, cluster_id=ID)
    assert run(options, daemon.serve) == 0
    assert daemon.bootstrap
    assert daemon.files == ["node.lock", "node.pid", "owner"]
    assert sorted(os.listdir(data)) == ["node.lock", "owner"]
    assert daemon.config is not None
    assert daemon.config.id == ID


def test_two_daemons_on_one_directory(tmp_path: Path) -> None:
    options = RunOptions(builtin(), "n1", data=tmp_path / "n1", cluster_id=ID)
    with (
        node_directory(tmp_path / "n1"),
        pytest.raises(CannotStart, match="in use by another node"),
    ):
        run(options, Daemon().serve)


def test_the_data_of_another_node_or_cluster_is_refused(tmp_path: Path) -> None:
    data, daemon = tmp_path / "n1", Daemon()
    assert run(RunOptions(builtin(), "n1", data=data, cluster_id=ID), daemon.serve) == 0
    for name, id in (("n2", ID), ("n1", "cd" * 8)):
        with pytest.raises(ConfigError, match=f"holds the data of n1 of cluster {ID}, not of"):
            run(RunOptions(builtin(), name, data=data, cluster_id=id), daemon.serve)
    assert run(RunOptions(builtin(), "n1", data=data, cluster_id=ID), daemon.serve) == 0


def test_readiness_is_reported_to_the_supervisor(tmp_path: Path) -> None:
    read_fd, write_fd = os.pipe()  # Closing a socket pair would terminate pytest.
    options = RunOptions(builtin(), "n2", data=tmp_path / "n2", cluster_id=ID, lifeline_fd=write_fd)
    assert run(options, Daemon().serve) == 0
    os.close(write_fd)
    with open(read_fd, encoding="utf-8") as lines:
        facts = json.load(lines)
    assert facts == {"name": "n2", "pid": os.getpid(), "port": 7401}


@pytest.mark.parametrize(
    "end", [StorageFailed("fsync: disk full"), ExceptionGroup("", [OSError("fsync: disk full")])]
)
def test_fatal_error_is_logged_last(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], end: Exception
) -> None:
    options = RunOptions(builtin(), "n1", data=tmp_path / "n1", cluster_id=ID)
    assert run(options, Daemon(end).serve) == 1
    last = json.loads(capsys.readouterr().err.splitlines()[-1])
    assert (last["event"], last["reason"]) == ("node failed", "fsync: disk full")
    assert not (tmp_path / "n1" / "node.pid").exists()


def test_rejoin_restarts_without_bootstrap(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon, starts = Daemon(RejoinRequired("n1 is a member since epoch 6")), list[bool]()

    async def serve(config: ClusterConfig, name: str, **how: Any) -> None:
        starts.append(how["bootstrap"])
        daemon.end = daemon.end if len(starts) == 1 else None
        await daemon.serve(config, name, **how)

    options = RunOptions(builtin(), "n1", bootstrap=True, data=tmp_path / "n1", cluster_id=ID)
    assert run(options, serve) == 0
    assert starts == [True, False]
    events = [json.loads(line)["event"] for line in capsys.readouterr().err.splitlines()]
    assert events == ["serving", "restarting with an empty store", "serving"]


def test_bugs_keep_their_traceback(tmp_path: Path) -> None:
    options = RunOptions(builtin(), "n1", data=tmp_path / "n1", cluster_id=ID)
    with pytest.raises(AssertionError, match="a law is broken"):
        run(options, Daemon(AssertionError("a law is broken")).serve)


def test_nodes_side_by_side_share_a_local_id(tmp_path: Path) -> None:
    ids = [
        resolve_config(RunOptions(builtin(), name, data=tmp_path / name)).id
        for name in ("n1", "n2")
    ]
    assert ids[0] == ids[1] == (tmp_path / "cluster-id").read_text(encoding="ascii").strip()


def test_a_local_id_across_hosts_is_refused() -> None:
    nodes = tuple(replace(node, address=f"10.0.0.{node.port}") for node in builtin().nodes)
    spread = replace(builtin(), nodes=nodes)
    with pytest.raises(ConfigError, match=r"n1 is on 10\.0\.0\.7400; set the same id"):
        resolve_config(RunOptions(spread, "n1"))
    assert resolve_config(RunOptions(replace(spread, id=ID), "n1")).id == ID


def test_data_option_affects_only_this_node() -> None:
    config = resolve_config(RunOptions(builtin(), "n2", data=Path("elsewhere"), cluster_id=ID))
    assert [node.data for node in config.nodes] == ["data/n1", "elsewhere", "data/n3"]


def test_failed_join_creates_no_files(tmp_path: Path) -> None:
    data, nobody = tmp_path / "n4", "127.0.0.1:1"
    lacking = RunOptions(builtin(4), "n4", data=data, join=nobody)
    with pytest.raises(ConfigError, match="has no file cluster-id; pass the cluster's id"):
        run(lacking, Daemon().serve)
    unreachable = RunOptions(
        builtin(4), "n4", data=data, cluster_id=ID, join=f"{nobody},127.0.0.1:2"
    )
    pattern = r"at 127\.0\.0\.1:1: connection refused; .* at 127\.0\.0\.1:2: connection refused$"
    with pytest.raises(CannotStart, match=pattern):
        run(unreachable, Daemon().serve)
    assert [*tmp_path.iterdir()] == []


async def test_join_on_a_used_port_creates_no_files(tmp_path: Path) -> None:
    async with LocalCluster(config=replace(builtin(1), id=ID)) as cluster:
        (node,) = cluster.config.nodes
        new_member = replace(
            node, name=NodeId("n2")
        )  # at the place of n1, as in another cluster.yml
        config = replace(cluster.config, nodes=(new_member,))
        options = RunOptions(config, "n2", data=tmp_path / "n2", join=cluster.seeds)
        with pytest.raises(CannotStart, match=f"port {node.port} .* is in use"):
            await asyncio.to_thread(run, options, Daemon().serve)
    assert os.listdir(tmp_path) == []


async def test_join_reports_a_cluster_id_mismatch() -> None:
    async with LocalCluster(1) as cluster:
        assert (await fetch_topology(cluster.seeds, cluster.config)).members
        with pytest.raises(CannotStart, match=f"its id is not {ID}, or its partition count"):
            await fetch_topology(cluster.seeds, replace(cluster.config, id=ID))


def test_an_unknown_name_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"unknown node n9; .* a new node needs --join"):
        resolve_config(RunOptions(builtin(), "n9"))


@pytest.mark.parametrize(
    ("address", "listen_address", "ips", "warns"),
    [
        ("db1", "", ["127.0.1.1"], True),
        ("db1", "", ["127.0.1.1", "::1"], True),
        ("192.0.2.1", "db1", ["127.0.1.1"], True),
        ("db1", "", ["127.0.1.1", "192.0.2.1"], False),
        ("db1", "0.0.0.0", ["127.0.1.1"], False),
        ("localhost", "", ["127.0.0.1"], False),
        ("127.0.1.1", "", ["127.0.1.1"], False),
    ],
)
def test_a_host_name_that_resolves_to_loopback_is_reported(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    address: str,
    listen_address: str,
    ips: list[str],
    warns: bool,
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, (ip, 0)) for ip in ips])
    config = builtin(1)
    node = replace(config.nodes[0], address=address, listen_address=listen_address)
    options = RunOptions(replace(config, nodes=(node,)), "n1", data=tmp_path / "n1", cluster_id=ID)
    assert run(replace(options, allows_unauthenticated=not warns), Daemon().serve) == 0
    log = capfd.readouterr().err
    assert ("resolves to 127.0.1.1" in log, "listen_address" in log) == (warns, warns)
