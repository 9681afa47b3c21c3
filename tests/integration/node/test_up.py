"""`dynamo-node up` and `run`, end to end."""

import os
import shlex
import signal
import sys
from pathlib import Path

import pytest
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import NODE_COMMAND, ClusterProcess, Program, free_port, run, until

from dynamo.config import builtin
from dynamo_client import Database, connect
from dynamo_node.config.renderer import render

pytestmark = [pytest.mark.integration, pytest.mark.slow]

BIN = Path(sys.executable).parent


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def _is_readable(db: Database, keys: int) -> None:
    for number in range(keys):
        item = await db.table("cart").get(f"key-{number}")
        assert item.value == {"number": number}


async def test_first_start_and_restart(tmp_path: Path) -> None:
    """Addresses, ready file and pids; the greeting's commands work; the data is found again."""
    async with ClusterProcess(tmp_path / "data", command=NODE_COMMAND) as cluster:
        _check_facts(cluster)
        await _check_logs(cluster)
        await until(lambda: any("Ctrl-C" in line for line in cluster.up.out), "the greeting")
        await _run_banner_commands(cluster)
        async with connect(cluster.seeds) as db:
            for number in range(50):
                await db.table("cart").put(f"key-{number}", {"number": number})
        pids = [node["pid"] for node in cluster.facts["nodes"]]
        assert await cluster.stop(signal.SIGTERM) == 0, cluster.up.all_output()
        assert not any(_exists(pid) for pid in pids)
        assert not cluster.ready_file.exists()
        assert not any((cluster.data / name / "node.pid").exists() for name in cluster.names)

        await cluster.start()
        assert not {node["pid"] for node in cluster.facts["nodes"]} & set(pids)
        await _check_logs(cluster)
        for name in cluster.names:
            (opened,) = [e for e in cluster.events(name) if e["event"] == "store opened"]
            assert (opened["clean"], opened["fresh"]) == (True, False)
            assert opened["groups_replayed"] == 0, "a clean stop leaves nothing to replay"
        async with connect(cluster.seeds) as db:
            await _is_readable(db, 50)
        assert await cluster.stop(signal.SIGINT) == 0, "Ctrl-C is as clean"


def _check_facts(cluster: ClusterProcess) -> None:
    facts, port = cluster.facts, cluster.port
    assert set(facts) == {"cluster", "id", "pid", "seeds", "nodes"}
    assert facts["pid"] == int((cluster.data / "up.lock").read_text())
    assert facts["seeds"] == [f"127.0.0.1:{port + i}" for i in range(3)]
    assert facts["id"] == (cluster.data / "cluster-id").read_text().strip()
    for i, node in enumerate(facts["nodes"]):
        assert node == {
            "name": f"n{i + 1}",
            "address": "127.0.0.1",
            "port": port + i,
            "grpc_port": port + 100 + i,
            "metrics_port": port + 200 + i,
            "pid": cluster.pid(f"n{i + 1}"),
            "data": str(cluster.data / f"n{i + 1}"),
        }
        assert _exists(node["pid"])


async def _check_logs(cluster: ClusterProcess) -> None:
    """Without a terminal, logs are JSON lines with event, level, node and timestamp."""
    for name in cluster.names:
        await until(
            lambda n=name: any(event["event"] == "serving" for event in cluster.events(n)),
            f"{name} tells that it serves",
        )
        events = cluster.events(name)
        assert "store opened" in {event["event"] for event in events}
        assert all({"level", "timestamp"} <= set(event) for event in events)
        assert {event["node"] for event in events} == {name}


async def _run_banner_commands(cluster: ClusterProcess) -> None:
    out = "\n".join(cluster.up.out)
    for i in range(3):
        assert f"127.0.0.1:{cluster.port + i}" in out
        assert f"http://127.0.0.1:{cluster.port + 200 + i}/metrics" in out
    assert f"http://127.0.0.1:{cluster.port + 200}/console" in out
    lines = [line for line in cluster.up.out if " alice" in line]
    put, get = (shlex.split(line.removeprefix("try").strip()) for line in lines)
    assert (put[-4:], get[-3:]) == (["put", "cart", "alice", "a book"], ["get", "cart", "alice"])
    for words, expected in ((put, "applied"), (get, "a book")):
        program = Path(words[0]) if "/" in words[0] else BIN / words[0]
        done = await run(str(program), "--timeout-ms", "20000", *words[1:])
        assert (done.status, done.out) == (0, [expected]), done.all_output()


async def test_all_replicas_are_available_when_ready(tmp_path: Path) -> None:
    """Scripts write as soon as the ready file is there, and again after a restart."""
    async with ClusterProcess(tmp_path / "data") as cluster:
        await _writes_to_all(cluster)
        killed = cluster.kill("n3")
        await cluster.until_serving(not_by=killed)
        await _writes_to_all(cluster)


async def _writes_to_all(cluster: ClusterProcess) -> None:
    async with connect(cluster.seeds) as db:
        for number in range(20):
            await db.table("cart").put(f"key-{number}", number, w=3)


@pytest.mark.long
async def test_killed_nodes_come_back_with_backoff(tmp_path: Path) -> None:
    """The ready file follows; the pauses grow; a kill of `up` itself leaves no node behind."""
    async with ClusterProcess(tmp_path / "data") as cluster:
        for _ in range(3):
            killed = cluster.kill("n2")
            await cluster.until_serving(not_by=killed)
        restarts = [line for line in cluster.up.err if "restarting in" in line]
        assert all("n2 exited after" in line and "killed by SIGKILL" in line for line in restarts)
        pauses = [float(line.rsplit("in ", 1)[1].removesuffix(" s")) for line in restarts]
        assert len(pauses) == 3
        for pause, most in zip(pauses, (0.2, 0.4, 0.8), strict=True):
            assert most / 2 - 0.05 <= pause <= most + 0.05
        await wait_until_all_serve(cluster.seeds, 3)
        pids = [node["pid"] for node in cluster.facts["nodes"]]
        os.kill(cluster.facts["pid"], signal.SIGKILL)
        await until(lambda: not any(_exists(pid) for pid in pids), "nodes end with their `up`")


@pytest.mark.long
async def test_without_restart_a_node_stays_down(tmp_path: Path) -> None:
    """The other nodes keep serving, and the final exit status is 1."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        (pid,) = cluster.kill("n1")
        await until(
            lambda: any("it stays down because of --no-restart" in x for x in cluster.up.err),
            "up says so",
        )
        assert not _exists(pid)
        async with connect(cluster.seeds) as db:
            await db.table("cart").put("key", 1)
        await cluster.run_by_hand("n1")
        await wait_until_all_serve(cluster.seeds, 3)
        assert await cluster.stop_by_hand("n1") == 0, "SIGTERM drains and stops a single node"
        assert await cluster.stop() == 1


async def test_startup_conflicts_are_explained(tmp_path: Path) -> None:
    """A second `up` on the same data, other nodes on it, taken ports."""
    async with ClusterProcess(tmp_path / "data", 1) as cluster:
        up = (*NODE_COMMAND, "up", "--nodes")
        again = await run(*up, "1", "--data", str(cluster.data), "--port", "21100")
        assert again.status == 1, again.all_output()
        assert "is in use by another `dynamo-node up`" in again.all_output()
        taken = await run(*up, "1", "--data", str(tmp_path / "b"), "--port", str(cluster.port))
        assert taken.status == 1
        assert f"port {cluster.port} on 127.0.0.1" in taken.all_output()
        assert not (tmp_path / "b" / "n1").exists()
        assert await cluster.stop() == 0
        other = await run(*up, "3", "--data", str(cluster.data), "--port", str(cluster.port))
        assert other.status == 2
        assert "change members with `dynamo member`" in other.all_output()


async def test_print_config_matches_cluster_yml(tmp_path: Path) -> None:
    printed = await run(*NODE_COMMAND, "up", "--print-config", "--nodes", "4")
    repository = (Path(__file__).parents[3] / "cluster.yml").read_text()
    assert printed.status == 0
    assert "\n".join(printed.out) + "\n" == repository


async def _read_banner(directory: Path, *options: str) -> tuple[str, list[str]]:
    """Return stdout, and the lines of stderr until the cluster was ready."""
    up = Program(*NODE_COMMAND, "up", "--quiet", *options, cwd=directory)
    try:
        await until(lambda: "Ctrl-C" in "".join(up.out) or up.status is not None, "the banner")
        assert up.status is None, up.all_output()
        return "\n".join(up.out), [*up.err]
    finally:
        up.signal(signal.SIGTERM)
        await up.ended()


async def test_a_member_that_the_file_omits_still_starts(tmp_path: Path) -> None:
    port, file = free_port(2), tmp_path / "cluster.yml"
    await _read_banner(tmp_path, "--nodes", "2", "--port", str(port))
    file.write_text(render(builtin(1, port=port)))
    banner, _ = await _read_banner(tmp_path, "--config", file.name)
    assert f"n2  127.0.0.1:{port + 1}  gRPC" in banner
    assert "member commit leave n2 --wait`" in banner


async def test_settings_that_the_data_overrides_are_reported(tmp_path: Path) -> None:
    port, file = free_port(2), tmp_path / "cluster.yml"
    text = render(builtin(1, port=port))
    file.write_text(text)
    banner, log = await _read_banner(tmp_path, "--nodes", "1", "--port", str(port))
    assert "cluster.yml is not used" in banner
    assert not [line for line in log if '"info"' in line]
    assert "cluster.yml" not in (await _read_banner(tmp_path, "--config", file.name))[0]

    text = text.replace("\nnodes:\n", f"\nnodes:\n  n2: {{port: {port + 1}, data: elsewhere}}\n")
    text = text.replace("conflict_rule: siblings,", "conflict_rule: siblings, ttl: 30d,")
    file.write_text(text.replace("partitions: 256", "partitions: 64"))
    for _ in range(2):  # until they are applied
        banner, _ = await _read_banner(tmp_path, "--config", file.name)
        assert f":{port} table alter cart ttl=30d --wait`" in banner
        assert "up --config cluster.yml --data data --grow`" in banner
        assert "cluster.partitions: the data has 256" in banner
        assert "nodes.n2.data" in banner
