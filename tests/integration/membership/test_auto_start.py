"""`dynamo-node run --auto` with real processes: one command line for every kind of start."""

import asyncio
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import pytest
from processes.cluster_process import (
    DEADLINE_S,
    ENVIRONMENT,
    SMALL_NODE,
    Program,
    free_port,
    run,
    until,
)
from timing.polling import pause

from dynamo.config import SecurityConfig, builtin
from dynamo.encryption.key_file import create_key_file
from dynamo_client import Unavailable, connect
from dynamo_client.cli.member_file import commit_file
from dynamo_node import LocalCluster
from dynamo_node.config.loader import load
from dynamo_node.config.renderer import render
from dynamo_node.recovery.quarantine import move_aside
from dynamo_node.runtime.auto_start import AutoOptions, AutoStart

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ITEMS = {f"key {number}": number for number in range(40)}
FOUNDERS = ("n1", "n2", "n3")


class Hosts:
    """Nodes that share one cluster.yml and are always started with the same arguments."""

    def __init__(self, root: Path) -> None:
        self.root, self.port = root, free_port(6)
        self.programs: dict[str, Program] = {}
        self.list_nodes(3)

    def list_nodes(self, count: int, security: SecurityConfig | None = None) -> None:
        config = builtin(count, str(self.root), self.port, "ab" * 16)
        config = replace(config, partitions=32, security=security or SecurityConfig())
        (self.root / "cluster.yml").write_text(render(config))

    def command(self, name: str) -> tuple[str, ...]:
        config = str(self.root / "cluster.yml")
        return (*SMALL_NODE, "run", "--auto", "--config", config, "--name", name)

    def start(self, *names: str, options: tuple[str, ...] = ()) -> None:
        for name in names:
            self.programs[name] = Program(*self.command(name), "--zone", f"z{name}", *options)

    async def stop(self, *names: str, wipe: bool = False) -> None:
        for name in names:
            self.programs[name].signal(signal.SIGTERM)
        for name in names:
            program = self.programs.pop(name)
            assert await program.ended() == 0, program.all_output()
            if wipe:
                shutil.rmtree(self.root / name)

    def logged(self, name: str, text: str) -> bool:
        return text in self.programs[name].all_output()

    async def until_logged(self, text: str, *names: str) -> None:
        await until(lambda: all(self.logged(name, text) for name in names), f"{names}: {text}")

    def health(self, name: str) -> int:
        with closing(
            HTTPConnection("127.0.0.1", self.port + 199 + int(name[1:]), timeout=10)
        ) as http:
            http.request("GET", "/health")
            return http.getresponse().status

    @property
    def seeds(self) -> str:
        return ",".join(f"127.0.0.1:{self.port + int(name[1:]) - 1}" for name in self.programs)

    async def until_members(self, *names: str) -> None:
        """Wait until exactly these nodes are members, and all serve with no change under way."""
        await self.until_logged('"serving"', *names)
        async with asyncio.timeout(2 * DEADLINE_S), connect(self.seeds) as db:
            while True:
                nodes = (await db.status())["nodes"]
                states = {name: (n["state"], n.get("change")) for name, n in nodes.items()}
                if states == dict.fromkeys(names, ("serving", None)):
                    return
                await pause()

    async def found_and_fill(self) -> None:
        self.start(*(name for name in FOUNDERS if name not in self.programs))
        await self.until_members(*FOUNDERS)
        async with connect(self.seeds, timeout_ms=10_000) as db:
            for key, value in ITEMS.items():
                await db.table("cart").put(key, value, w=3)

    async def check_items(self) -> None:
        async with connect(self.seeds, timeout_ms=10_000) as db:
            assert {key: (await db.table("cart").get(key, r=1)).value for key in ITEMS} == ITEMS


@pytest.fixture
async def hosts(tmp_path: Path) -> AsyncIterator[Hosts]:
    hosts = Hosts(tmp_path)
    yield hosts
    for name, program in hosts.programs.items():
        program.signal(signal.SIGTERM)
        await program.ended()
        print(name, *program.err[-25:], sep="\n")


async def test_first_boot_lost_disk_and_new_member(hosts: Hosts) -> None:
    await hosts.found_and_fill()
    assert all(hosts.logged(name, "founding the cluster") for name in FOUNDERS)
    await hosts.stop("n2", wipe=True)
    hosts.list_nodes(4)
    hosts.start("n2", "n4")
    await hosts.until_members(*FOUNDERS, "n4")
    assert hosts.logged("n2", "rebuilding missing partitions")
    await hosts.check_items()
    async with connect(hosts.seeds) as db:
        assert {m.node: m.zone for m in db.ring().members} == {n: f"z{n}" for n in hosts.programs}
        for node in (await db.status())["nodes"].values():
            assert node["protocol"]["active"] == node["protocol"]["supported"]


@pytest.mark.long
async def test_a_majority_of_empty_nodes_waits_and_serves_nothing(hosts: Hosts) -> None:
    create_key_file(hosts.root / "keys")
    hosts.list_nodes(3, SecurityConfig(encryption_key_file=str(hosts.root / "keys")))
    hosts.start("n1", "n2")
    await hosts.until_logged("needs every node in cluster.yml: n3", "n1", "n2")
    with pytest.raises(Unavailable, match="waiting for the other nodes"):
        async with connect(hosts.seeds):
            pass
    await hosts.stop("n1")  # A stop while waiting is clean, and the node can still be a founder.
    await hosts.found_and_fill()
    assert all(hosts.logged(name, "founding the cluster") for name in FOUNDERS)

    await hosts.stop("n3")
    await hosts.stop("n1", "n2", wipe=True)
    hosts.start("n1", "n2")
    await hosts.until_logged("needs every node in cluster.yml: n3", "n1", "n2")
    hosts.start("n3")
    await hosts.until_logged("rebuilding missing partitions", "n1", "n2")
    await hosts.until_logged('"serving"', *FOUNDERS)
    async with connect(hosts.seeds, timeout_ms=10_000) as db:
        for key, value in ITEMS.items():
            assert (await db.table("cart").get(key, r=1)).value == value


@pytest.mark.long
async def test_restart_of_every_node_keeps_the_data(hosts: Hosts) -> None:
    await hosts.found_and_fill()
    await hosts.stop(*FOUNDERS)
    hosts.start(*FOUNDERS)
    await hosts.until_members(*FOUNDERS)
    assert not any(hosts.logged(name, "founding the cluster") for name in FOUNDERS)
    await hosts.check_items()


@pytest.mark.long
async def test_a_member_that_the_file_omits_prevents_a_second_cluster(hosts: Hosts) -> None:
    await hosts.found_and_fill()
    address = f"127.0.0.1:{hosts.port + 3}"
    options = ("--join", hosts.seeds, "--address", address, "--data", str(hosts.root / "n4"))
    hosts.start("n4", options=options)
    await hosts.until_members(*FOUNDERS, "n4")
    await hosts.stop(*FOUNDERS, wipe=True)
    hosts.start(*FOUNDERS)
    await hosts.until_logged("rebuilding missing partitions", *FOUNDERS)


@pytest.mark.long
async def test_quarantined_data_prevents_founding_and_can_be_recovered(hosts: Hosts) -> None:
    await hosts.found_and_fill()
    await hosts.stop(*FOUNDERS)
    for name in FOUNDERS:
        move_aside(hosts.root / name, "a test")
    hosts.start(*FOUNDERS)
    await hosts.until_logged("no running node can be reached", *FOUNDERS)
    await hosts.stop(*FOUNDERS)
    for name in FOUNDERS:
        recovered = await run(*SMALL_NODE, "recover", str(hosts.root / name))
        assert recovered.status == 0, recovered.all_output()
    hosts.start(*FOUNDERS)
    await hosts.until_members(*FOUNDERS)
    await hosts.check_items()


async def test_new_hosts_wait_for_the_commit_of_a_file_that_omits_the_old_ones(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    await hosts.found_and_fill()
    hosts.list_nodes(6)
    config, new = load(file := hosts.root / "cluster.yml"), ("n4", "n5", "n6")
    file.write_text(render(replace(config, nodes=config.nodes[3:])))
    monkeypatch.setitem(ENVIRONMENT, "DYNAMO_NODE_JOIN", hosts.seeds)
    monkeypatch.setitem(ENVIRONMENT, "DYNAMO_NODE_WAIT_FOR_COMMIT", "1")
    hosts.start(*new)
    await hosts.until_logged("not a member yet", *new)
    async with connect(hosts.seeds, timeout_ms=10_000) as db:
        assert (await commit_file(db, file, FOUNDERS, epoch=1, wait=True)).status == 0
    for name in FOUNDERS:
        hosts.programs[name].signal(signal.SIGTERM)
        await hosts.programs.pop(name).ended()
    await hosts.check_items()


@pytest.mark.long
async def test_with_seeds_a_total_loss_founds_nothing(hosts: Hosts) -> None:
    hosts.start("n1", "n2")
    hosts.start("n3", options=("--join", f"127.0.0.1:{hosts.port}"))
    await hosts.until_logged("n3 will only join an existing cluster", "n1", "n2")
    await hosts.until_logged("no running node can be reached", "n3")


async def test_a_node_that_left_before_its_next_attempt_to_join_stays_out() -> None:
    config = replace(builtin(4), partitions=16)
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as db:
        node, other = cluster.node("n4"), cluster.node("n1")
        assert (await db.change_members("leave", "n4")).verdict == "won"
        await until(lambda: "n4" not in {*node.core.members(), *other.core.members()}, "the leave")
        await AutoStart(cluster.config, "n4", AutoOptions(), asyncio.Future()).join(node)
        assert "n4" not in other.core.members()
        assert not node.failed.done()


@pytest.mark.long
async def test_a_node_that_left_rejoins_only_with_an_empty_directory(hosts: Hosts) -> None:
    await hosts.found_and_fill()
    hosts.list_nodes(5)
    hosts.start("n4", "n5")
    await hosts.until_members(*FOUNDERS, "n4", "n5")
    async with connect(hosts.seeds) as db:
        assert (await db.change_members("leave", "n5")).verdict == "won"
    await hosts.until_members(*FOUNDERS, "n4")
    await until(lambda: hosts.health("n5") == 503, "a non-member is not ready")
    assert hosts.health("n4") == 200
    await hosts.stop("n5")
    refused = await run(*hosts.command("n5"))
    assert refused.status == 3
    assert f"empty the directory {hosts.root / 'n5'} to rejoin" in refused.all_output()
    shutil.rmtree(hosts.root / "n5")
    hosts.start("n5")
    await hosts.until_members(*FOUNDERS, "n4", "n5")
    await hosts.check_items()


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (("--bootstrap",), "cannot be combined with --auto"),
        (("--join", "nowhere"), "'nowhere' must be HOST:PORT"),
        (("--wait-for-commit",), "needs --join"),
        (("--zone", "z" * 64), "at most 63"),
    ],
)
async def test_bad_options_are_refused(
    hosts: Hosts, options: tuple[str, ...], problem: str
) -> None:
    refused = await run(*hosts.command("n1"), *options)
    assert refused.status == 2
    assert problem in refused.all_output()
    assert not (hosts.root / "n1").exists()
