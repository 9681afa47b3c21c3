"""After a disk loss, a node serves no reads until it has rebuilt its partitions."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, Program, until

from dynamo_client import Database, Unavailable, connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

KEYS, FEW = 1500, 30
VALUE = "v" * 200


def _w(number: int) -> int:
    """Even keys are written to all, so that R=1 must find them; odd ones with the usual W."""
    return 2 if number % 2 else 3


class Readers:
    """Reads all keys continuously and asserts that each is found."""

    def __init__(self, seeds: str) -> None:
        self._seeds = seeds
        self.reads = 0
        self._stopped = False

    async def __aenter__(self) -> Readers:
        self._group = asyncio.TaskGroup()
        await self._group.__aenter__()
        for reads, r in (("client", None), ("client", 1), ("server", None), ("server", 1)):
            self._group.create_task(self._read(reads, r))
        return self

    async def __aexit__(self, *error: object) -> None:
        self._stopped = True
        await self._group.__aexit__(*error)

    async def _read(self, reads: Any, r: int | None) -> None:
        number = 0
        async with connect(self._seeds, reads=reads) as db:
            while not self._stopped:
                number = (number + (7 if r is None else 14)) % KEYS
                await _assert_present(db, number, r)
                self.reads += 1


async def _assert_present(db: Database, number: int, r: int | None = None) -> None:
    item = await db.table("cart").get(f"key-{number}", r=r)
    assert item.values == [[number, VALUE]], f"key-{number}, R={r}: found {len(item.values)}"


async def _fill(db: Database) -> None:
    async def fill(first: int) -> None:
        for number in range(first, KEYS, 32):
            value = [number, VALUE]
            await db.table("cart").put(f"key-{number}", value, w=_w(number), timeout_ms=10_000)

    async with asyncio.TaskGroup() as group:
        for first in range(32):
            group.create_task(fill(first))


async def _node(db: Database, name: str) -> dict[str, Any]:
    status: dict[str, Any] = (await db.status())["nodes"][name]
    return status


async def test_a_lost_disk_under_reads(tmp_path: Path) -> None:
    """No get misses a key meanwhile; afterwards the node alone answers every one."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds) as db:
            await _fill(db)
            before = (await _node(db, "n2"))["actor"]
        async with Readers(cluster.seeds) as readers:
            await until(lambda: readers.reads > 100, "reads are under way")
            (pid,) = cluster.kill("n2")
            await until(lambda: not Path(f"/proc/{pid}").exists(), "n2 is gone")
            shutil.rmtree(cluster.data / "n2")
            await cluster.run_by_hand("n2")
            await wait_until_all_serve(cluster.seeds, 3)  # which a rebuilding node does not
            reads = readers.reads
            await until(lambda: readers.reads > reads + 100, "reads go on")
            print(f"{readers.reads} reads, none missed a key")
        _, opened = [event for event in cluster.events("n2") if event["event"] == "store opened"]
        assert (opened["fresh"], opened["partitions_missing"]) == (True, 256)
        async with connect(cluster.seeds) as db:
            assert (await _node(db, "n2"))["actor"] != before, "it is a new incarnation"
            cluster.kill("n1", "n3")
            for number in range(KEYS):
                await _assert_present(db, number, r=1)


@pytest.mark.long
async def test_rebuilding_node_is_in_no_read_quorum(tmp_path: Path) -> None:
    """It joins read quorums only after it has copied both co-owners."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds) as db:
            for number in range(0, FEW, 2):
                await db.table("cart").put(f"key-{number}", [number, VALUE], w=3)
        pids = cluster.kill("n1", "n2", "n3")
        await until(lambda: not any(Path(f"/proc/{p}").exists() for p in pids), "all are gone")
        shutil.rmtree(cluster.data / "n2")
        await cluster.run_by_hand("n2")
        await _check_few(cluster.seeds, found_by_one=False)
        await cluster.run_by_hand("n1")
        await _check_few(cluster.seeds, found_by_one=True)
        await cluster.run_by_hand("n3")
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds) as db:
            for number in range(0, FEW, 2):
                await _assert_present(db, number, r=3)


async def _check_few(seeds: str, found_by_one: bool) -> None:
    """While n2 is rebuilding: R=1 finds every key or is refused, R=2 is refused."""
    for reads in ("client", "server"):
        async with connect(seeds, reads=reads, timeout_ms=3000) as db:
            status = await _node(db, "n2")
            assert status["state"] == "rebuilding", status
            for number in range(0, FEW, 2):
                if found_by_one:
                    await _assert_present(db, number, r=1)
                for r in (2,) if found_by_one else (1, 2):
                    with pytest.raises(Unavailable) as caught:
                        await db.table("cart").get(f"key-{number}", r=r)
                    assert caught.value.failure.needed == r


@pytest.mark.long
async def test_force_recovers_from_too_many_disk_losses(tmp_path: Path) -> None:
    """Two of three disks are lost. Those nodes serve reads again only after `member force`."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds) as db:
            for number in range(0, FEW, 2):
                await db.table("cart").put(f"key-{number}", [number, VALUE], w=3)
        pids = cluster.kill("n2", "n3")
        await until(lambda: not any(Path(f"/proc/{p}").exists() for p in pids), "both are gone")
        for name in ("n2", "n3"):
            shutil.rmtree(cluster.data / name)
        await cluster.run_by_hand("n2", "n3")
        await _check_few(cluster.seeds, found_by_one=True)
        words = ("--seeds", cluster.seeds, "member", "force", "n2", "n3")
        warned = Program(*CLIENT_COMMAND, *words)
        assert await warned.ended() == 1
        assert "n3 loses its vote; data that only it stored is lost" in warned.all_output()
        assert await Program(*CLIENT_COMMAND, *words, "--yes").ended() == 0
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds) as db:
            for number in range(0, FEW, 2):
                await _assert_present(db, number, r=3)
