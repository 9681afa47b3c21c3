"""A copy of a cluster beside its original: restored from it, or started on copied directories."""

import asyncio
import json
import shutil
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from secrets import token_hex
from time import monotonic
from typing import Any

import pytest
from drivers.backup_checks import dynamo, numbers, one_node
from drivers.doctor_checks import Doctor
from processes.cluster_process import until
from scenarios.recovery_simulation import archiving

from dynamo.config import builtin
from dynamo.kernel.handshake import COPIES_MAX, Handshake, Linked, RolledBack
from dynamo.repair.recovery.boot import Boot
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire import Hello, encode_hello
from dynamo_client import Database, InvalidRequest, backups, connect
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import Retention, find_expired
from dynamo_client.backups.single_table import expire_archive, list_periods
from dynamo_node import LocalCluster
from dynamo_node.runtime import assembly
from dynamo_node.runtime.node import Node

pytestmark = pytest.mark.slow

CONFIG = replace(builtin(1, id="a" * 16), partitions=16)
PAIR = replace(builtin(2, id="a" * 16), partitions=16)
OTHER = "127.0.0.2"


async def save(db: Database, location: Path, value: str, **options: Any) -> Any:
    await db.table("session").put("price", value)
    return await backups.create_backup(db, location, **options)


async def read_saved(db: Database, location: Path, **options: Any) -> Any:
    await backups.restore_table(db, location, "session", as_table="copy", overwrite=True, **options)
    return (await db.table("copy").get("price")).value


async def list_clusters(location: Path) -> list[list[int]]:
    found: dict[str, list[int]] = {}
    for each in json.loads((await dynamo("", "--json", "backup", "list", location)).stdout)[
        "backups"
    ]:
        found.setdefault(each["cluster_label"], []).append(int(each["id"][:6]))
    return sorted(found.values())


@pytest.mark.rotating
@pytest.mark.parametrize("name", ["local", "staging"], ids=["the same name", "another name"])
async def test_a_restored_clone_never_stands_in_for_an_archived_original(
    tmp_path: Path, name: str
) -> None:
    async with one_node() as (_, production), one_node(name=name) as (_, clone):
        await production.table("session").put("price", "real")
        async with archiving(production, tmp_path) as original:
            await backups.restore(clone, tmp_path, at="latest")
            assert not await list_periods(clone, str(tmp_path), "session"), "as a gateway asks"
            await clone.table("session").put("price", "test")
            async with archiving(clone, tmp_path, retention=Retention(1)) as other:
                await original.flush()
                at: datetime = await other.flush()
                await original.flush()
                await other.flush()
        assert await list_clusters(tmp_path) == [[1], [2]]
        for time in (at, "latest"):
            assert await read_saved(production, tmp_path, at=time) == "real"
            assert await read_saved(clone, tmp_path, at=time) == "test"
        await expire_archive(clone, str(tmp_path), None)
        assert numbers(tmp_path) == [1]


async def test_a_clone_that_looks_like_a_rebuild_takes_nothing_from_the_original(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with one_node() as (_, production), one_node() as (_, clone), one_node() as (_, new):
        for _ in range(2):
            await save(production, tmp_path, "real", full_every=1)
        await backups.restore(clone, tmp_path)
        await save(clone, tmp_path, "test", keep=1)
        assert await list_clusters(tmp_path) == [[1, 2, 3]]
        assert await read_saved(production, tmp_path) == "real"
        assert await read_saved(production, tmp_path, backup="3") == "test"
        assert "is a backup of another cluster" in caplog.text
        assert await read_saved(new, tmp_path) == "test"
        series = caplog.text.split("if that was a clone, add --cluster ")[1].split()[0]
        assert await read_saved(new, tmp_path, cluster=series) == "real"
        await expire_archive(clone, str(tmp_path), None)
        assert numbers(tmp_path) == [1, 2]


async def test_a_lost_cluster_is_restored_from_its_namesake(tmp_path: Path) -> None:
    async with one_node() as (_, production), one_node(name="staging") as (_, clone):
        await save(production, tmp_path, "real")
        await backups.restore(clone, tmp_path)
        await save(clone, tmp_path, "test", keep=1)
    assert await list_clusters(tmp_path) == [[1], [2]]
    async with one_node() as (_, new):
        await backups.restore(new, tmp_path)
        assert (await new.table("session").get("price")).value == "real"


async def test_a_cluster_that_replaced_every_disk_continues_its_backups(tmp_path: Path) -> None:
    location, config = tmp_path / "backups", replace(builtin(3, id="a" * 16), partitions=16)
    async with LocalCluster(path=tmp_path / "data", config=config) as cluster:
        async with connect(cluster.seeds) as db:
            await save(db, location, "old")
        for name in cluster.names:
            await cluster.stop(name)
            shutil.rmtree(cluster.config.node(name).data)
            await cluster.start(name)
            core = cluster.node(name).core
            await until(lambda core=core: core.reconfiguration.is_voter, "the vote")
            await until(lambda core=core: not core.kernel.missing(), "the rebuild")
        async with connect(cluster.seeds) as db:
            await save(db, location, "new")
    assert await list_clusters(location) == [[1, 2]]
    async with one_node() as (_, new):
        assert await read_saved(new, location) == "new"


@pytest.mark.parametrize("is_image", [False, True], ids=["copied files", "a machine image"])
async def test_copied_directories_are_another_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_image: bool
) -> None:
    location, data, copy = tmp_path / "backups", tmp_path / "data", tmp_path / "copy"
    if is_image:  # It has the original's address, path and inode.
        monkeypatch.setattr(assembly, "identify_place", lambda *_: "the same")
    async with LocalCluster(path=data, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await save(db, location, "real")
    shutil.copytree(data, copy)
    async with (
        LocalCluster(path=data, config=CONFIG) as original,
        LocalCluster(path=copy, config=CONFIG) as copied,
        connect(original.seeds) as production,
        connect(copied.seeds) as clone,
    ):
        await save(clone, location, "test", keep=1)
        assert await read_saved(production, location) == "real"
        await save(production, location, "still real")
        assert (await save(clone, location, "test")).parent.startswith("000002")
        assert (await save(production, location, "still real")).parent.startswith("000003")
        expected = [[1, 2, 4], [3, 5]] if is_image else [[1, 3, 5], [2, 4]]
        assert await list_clusters(location) == expected
        assert await read_saved(production, location) == "still real"
        assert await read_saved(clone, location) == "test"
        await save(clone, tmp_path / "other", "test")
        with pytest.raises(InvalidRequest, match="a copy of this cluster's disks"):
            await read_saved(production, tmp_path / "other")


async def test_a_separately_founded_node_does_not_pass_for_a_member_that_is_down(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with LocalCluster(path=tmp_path / "real", config=PAIR) as cluster:
        n1, n2 = cluster.config.nodes  # The clone's cluster.yml still has the original's n2.
        other = replace(n1, port=reserve_port(), data=str(tmp_path / "clone"))
        async with connect(f"{cluster.seeds},{other.seed}") as db:
            await db.table("session").put("price", "real")
            await cluster.stop("n1")
            config = replace(cluster.config, nodes=(other, n2))
            async with assembly.running_node(config, "n1", bootstrap=True) as clone:
                await until(lambda: clone.is_linked("n2") or clone.unreachable, "an attempt")
                assert not cluster.node("n2").is_linked("n1")
                await until(lambda: f"not connecting: n1 at {other.seed}" in caplog.text, "refusal")
        await cluster.start("n1")
        await cluster.stop("n2")
        shutil.rmtree(n2.data)  # At the member's address, it replaces a lost disk.
        async with assembly.running_node(cluster.config, "n2", bootstrap=True) as again:
            await until(again.failed.done, "n2 must rebuild")
            assert isinstance(again.failed.exception(), RolledBack)
        await cluster.start("n2")
        await until(lambda: cluster.node("n1").is_linked("n2"), "n2")


async def test_a_bootstrapped_disk_refuses_a_member_at_an_unknown_address(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path, config=PAIR) as cluster:
        n1, n2 = cluster.config.nodes
    shutil.rmtree(n2.data)
    moved = replace(cluster.config, nodes=(replace(n1, port=reserve_port()), n2))
    async with (
        assembly.running_node(cluster.config, "n2", bootstrap=True) as again,
        assembly.running_node(moved, "n1", bootstrap=False),
    ):
        await until(lambda: again.handshake.describe_refusal(0) or again.failed.done(), "a dial")
        assert "with another n2" in again.handshake.describe_refusal(0)
        assert not again.handshake.list_known_peers()


async def test_a_copied_node_does_not_pass_for_a_member_that_is_down(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    original, copy = await copy_pair(tmp_path)
    seed = copy.config.node("n1").seed
    async with original, connect(f"{original.seeds},{seed}") as db, copy:
        await db.table("session").put("price", "real")
        await original.stop("n1")
        await until(lambda: f"not connecting: n1 at {seed}" in caplog.text, "the client's refusal")
        await copy.stop("n2")  # Its n1 now tries the address that n2 had in the original.
        member, clone = original.node("n2"), copy.node("n1")
        await until(lambda: member.failed.done() or "n2" in clone.unreachable, "an attempt")
        assert not member.failed.done()
        assert not member.is_linked("n1")
        await original.start("n1")
        assert (await db.table("session").get("price", r=2)).value == "real"


async def copy_pair(tmp_path: Path) -> tuple[LocalCluster, LocalCluster]:
    """Return a stopped cluster, and one on copies of its directories."""
    original, copy = (LocalCluster(path=tmp_path / each, config=PAIR) for each in ("real", "copy"))
    async with original:
        pass
    shutil.copytree(tmp_path / "real", tmp_path / "copy")
    return original, copy


@pytest.mark.parametrize("event", ["the member restarts", "its copy gets a new disk"])
async def test_a_copy_cannot_report_a_member_as_rolled_back(tmp_path: Path, event: str) -> None:
    original, copy = await copy_pair(tmp_path)
    if event == "its copy gets a new disk":
        shutil.rmtree(tmp_path / "copy" / "n2")
    async with original, copy:
        await original.stop("n1")
        if event == "the member restarts":
            await original.stop("n2")
            async with assembly.running_node(original.config, "n2", bootstrap=False) as member:
                await check_copy_is_refused(original, copy, member)
        else:
            await check_copy_is_refused(original, copy, original.node("n2"))


async def check_copy_is_refused(original: LocalCluster, copy: LocalCluster, member: Node) -> None:
    await copy.stop("n2")  # Its n1 now tries the address that n2 had in the original.
    await until(lambda: member.failed.done() or is_refusing(member), "an attempt")
    assert not member.failed.done()
    await original.start("n1")
    await until(lambda: member.is_linked("n1"), "the real n1")


def is_refusing(node: Node) -> bool:
    return "is of a copy of this cluster" in node.handshake.describe_refusal(monotonic() * 1000)


async def test_a_node_awaits_a_witness_that_is_linked_to_its_last_start(tmp_path: Path) -> None:
    config = replace(PAIR, timing=replace(PAIR.timing, idle_timeout_ms=60_000))
    async with LocalCluster(path=tmp_path, config=config) as cluster:
        last_start, witness = cluster.node("n1").hello_to("n2"), cluster.node("n2")
        await cluster.stop("n1")
        await until(lambda: not witness.is_linked("n1"), "the end of the link")
        _, silent = await asyncio.open_connection(*cluster.config.addresses()["n2"])
        silent.write(encode_hello(last_start))
        await until(lambda: witness.is_linked("n1"), "a link like one after a power loss")
        async with assembly.running_node(cluster.config, "n1", bootstrap=False) as node:
            await until(node.has_tried_all_peers, "a refusal")
            assert not node.is_serving()
            silent.close()
            await until(lambda: node.is_linked("n2") and node.is_serving(), "the acceptance")


async def test_a_node_that_joined_a_copy_is_refused(tmp_path: Path) -> None:
    original, copy = await copy_pair(tmp_path)
    async with original, copy:
        joined = copy.node("n1").hello_to("n2")._replace(name="n3", address=("n3", 7400), epoch=9)
        assert "with another n2" in original.node("n2").handshake.explain_refusal(joined, 0.0)


async def test_a_rolled_back_disk_believes_a_moved_peer_once_it_is_configured(
    tmp_path: Path,
) -> None:
    original, moved = await copy_pair(tmp_path)
    async with moved:
        await moved.stop("n2")
        async with assembly.running_node(original.config, "n2", bootstrap=False) as old:
            await until(lambda: is_refusing(old), "a refusal")
            assert not old.failed.done()
        nodes = moved.config.node("n1"), original.config.node("n2")
        with suppress(RolledBack):
            config = replace(original.config, nodes=nodes)
            async with assembly.running_node(config, "n2", bootstrap=False) as old:
                await until(old.failed.done, "the report")
        assert isinstance(old.failed.exception(), RolledBack)


async def test_doctor_reports_a_lone_copy_and_the_return_of_its_original(tmp_path: Path) -> None:
    original, copy = await copy_pair(tmp_path)
    n1, n2 = original.config.nodes
    config = replace(original.config, nodes=(replace(copy.config.node("n1"), address=OTHER), n2))
    doctor = Doctor(n2.seed)
    run = partial(assembly.running_node, bootstrap=False)
    async with run(original.config, "n2") as member, AsyncExitStack() as clone:
        await clone.enter_async_context(run(config, "n1"))
        await doctor.until(lambda report: f"n1 has moved from 127.0.0.1 to {OTHER}" in str(report))
        with suppress(RolledBack):
            async with AsyncExitStack() as stack:
                async with doctor.turns_red("nodes", f"n1 at {n1.seed} has called while another"):
                    returned = await stack.enter_async_context(run(original.config, "n1"))
                await clone.aclose()
                await until(returned.failed.done, "the original learns that it was replaced")
        async with run(original.config, "n1") as rebuilt:
            await until(lambda: member.is_linked("n1") and rebuilt.is_serving(), "its rebuild")


async def test_a_client_without_links_warns_that_it_follows_a_copy(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    original, copy = await copy_pair(tmp_path)
    async with original, connect(f"{original.seeds},{copy.seeds}") as db:
        await db.table("session").put("price", "real")
        for name in original.names:
            await original.stop(name)
        async with copy:
            await until(lambda: "whose disk is a copy or rolled back" in caplog.text, "a warning")


class Witness:
    """The identity checks of n2, on a store that outlives them."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.member, self._me = (cluster.node(name).hello(None) for name in cluster.names)
        self._core, self._engine = cluster.node("n2").core, MemoryEngine()
        self.restart()

    def restart(self) -> None:
        boot = Boot(
            self._me.incarnation, 1, 0, frozenset(), self._core.kernel.state.identity.started_ms
        )
        self._linked: dict[str, Linked] = {}
        self._handshake = Handshake(self._core, self._engine, boot, find_link=self._linked.get)

    def meet_beside(self, member: Hello, caller: Hello, *, is_heard: bool = True) -> None:
        for attempt in range(4):
            self._linked["n1"] = Linked(member, attempt if is_heard else min(attempt, 1))
            assert self._handshake.explain_refusal(caller, attempt * 60_000.0)
        self._linked.clear()

    def refuses(self, caller: Hello) -> bool:
        return bool(self._handshake.explain_refusal(caller, 240_000.0))


def start_again(node: Hello, delay_ms: int = 0) -> Hello:
    history = (*node.boot_history, node.boot)
    return node._replace(boot=node.boot + (1 << 40) + delay_ms, boot_history=history)


@pytest.mark.parametrize("is_heard", [True, False], ids=["a copy", "a restart"])
async def test_a_copy_that_ran_beside_a_member_cannot_replace_it_later(is_heard: bool) -> None:
    async with LocalCluster(config=PAIR) as cluster:
        witness = Witness(cluster)
    member, caller = witness.member, start_again(witness.member)
    witness.meet_beside(member, caller, is_heard=is_heard)
    assert witness.refuses(caller) == is_heard
    witness.meet_beside(member, start_again(member, 1), is_heard=False)
    witness.restart()
    assert witness.refuses(start_again(caller)) == is_heard
    assert not witness.refuses(start_again(member, 1))


async def test_an_original_that_ran_beside_its_accepted_copy_can_return() -> None:
    async with LocalCluster(config=PAIR) as cluster:
        witness = Witness(cluster)
    original = start_again(witness.member)._replace(address=cluster.config.addresses()["n1"])
    witness.meet_beside(start_again(witness.member, 1)._replace(address=(OTHER, 7400)), original)
    assert not witness.refuses(original)


async def test_the_oldest_copy_is_forgotten() -> None:
    async with LocalCluster(config=PAIR) as cluster:
        witness = Witness(cluster)
    copies = [start_again(witness.member, number) for number in range(COPIES_MAX + 1)]
    for copy in copies:
        witness.meet_beside(witness.member, copy)
    assert [witness.refuses(copy) for copy in copies] == [False, *[True] * COPIES_MAX]


def list_expired(location: Path, days: float, cluster: int = -1) -> list[int]:
    """Return what `--keep 1` would delete that many days from now."""
    catalog, now = Catalog(open_location(str(location))), datetime.now(UTC) + timedelta(days)
    chosen = sorted(Clusters(catalog).all, key=lambda each: each.ids[0])[cluster]
    return [int(id[:6]) for id in find_expired(catalog, Retention(1), now, chosen)]


async def test_a_machine_image_prunes_nothing_of_the_original(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, data, copy = tmp_path / "backups", tmp_path / "data", tmp_path / "copy"
    monkeypatch.setattr(assembly, "identify_place", lambda *_: "the same")
    monkeypatch.setattr(assembly, "identify_host_boot", token_hex)
    async with LocalCluster(path=data, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await save(db, location, "real")
        async with archiving(db, location) as archiver:
            await archiver.flush()
    shutil.copytree(data, copy)
    async with LocalCluster(path=copy, config=CONFIG) as image, connect(image.seeds) as clone:
        await expire_archive(clone, str(location), None)
        for _ in range(2):
            await save(clone, location, "test", full_every=1, keep=1)
    assert numbers(location) == [1, 2, 4]
    assert list_expired(location, 1.1) == [2, 1], "unless the original returns, it was a restart"
    async with LocalCluster(path=data, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await save(db, location, "still real")
    assert list_expired(location, 30, cluster=0) == []


async def test_reboots_do_not_end_pruning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assembly, "identify_host_boot", token_hex)
    location = tmp_path / "backups"
    cluster = LocalCluster(path=tmp_path / "data", config=PAIR)
    async with cluster, connect(cluster.seeds) as db:
        await save(db, location, "real")
        for name in cluster.names:
            await cluster.stop(name)
            await cluster.start(name)
            await until(lambda: count_uptimes(cluster) == 1, "the first messages")
        async with connect(cluster.seeds) as again:
            await save(again, location, "real", full_every=1, keep=1)
    assert numbers(location) == [2], "a rolling restart is no copy's start"
    for _ in range(2):
        async with cluster, connect(cluster.seeds) as db:
            await save(db, location, "real", full_every=1, keep=1)
    assert numbers(location) == [2, 3, 4]
    assert list_expired(location, 1.1) == [3]  # The first hold knew no interval.
    assert list_expired(location, 7.1) == [3, 2]
    monkeypatch.undo()
    for _ in range(2):
        async with cluster, connect(cluster.seeds) as db:
            await save(db, tmp_path / "other", "real", full_every=1, keep=1)
    assert numbers(tmp_path / "other") == [2], "only the processes have restarted"


def count_uptimes(cluster: LocalCluster) -> int:
    return len({cluster.node(name).hello(None).up_since_ms for name in cluster.names})
