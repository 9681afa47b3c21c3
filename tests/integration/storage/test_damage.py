"""A node recovers from damage to its files without losing acknowledged writes.

torn log tail             discarded; same incarnation
corrupt log or table      new incarnation, rebuilt from peers
corrupt value             served by other replicas and repaired
rolled-back disk          detected by peers; new incarnation
"""

import asyncio
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from drivers.frames_client import FramesClient, get, packed, put
from drivers.scraping import until_metrics
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import SMALL_NODE, ClusterProcess, Program, run, until
from samples.segments import list_groups

from dynamo.messages.kv import STATUS_REQUEST, PutResponse, StatusRequest
from dynamo.storage.table.checkpoint import read_position
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.wal.segment import encode_group
from dynamo_client import connect

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

KEYS = 120
BODY = "b" * 600


class DamagedCluster:
    """Three nodes, one of which the test stops, damages and restarts."""

    def __init__(self, cluster: ClusterProcess) -> None:
        self.cluster = cluster
        self.written = 0
        self._programs: dict[str, Program] = {}

    async def write(self, keys: int = KEYS) -> None:
        """Write more keys at W=3."""
        async with connect(self.cluster.seeds) as db:
            cart = db.table("cart")
            numbers = range(self.written, self.written + keys)
            await asyncio.gather(*(cart.put(f"key {n}", [n, BODY], w=3) for n in numbers))
        self.written += keys

    async def assert_complete(self, name: str) -> None:
        """Check every acknowledged value, in the cluster and on this node."""
        async with connect(self.cluster.seeds) as db:
            for number in range(self.written):
                item = await db.table("cart").get(f"key {number}", r=3)
                assert item.value == [number, BODY]
        await self.assert_local_copy_complete(name)

    async def assert_local_copy_complete(self, name: str) -> None:
        async with FramesClient(self.port(name)) as client:
            for number in range(self.written):
                assert await client.read_own(b"key %d" % number) == (packed([number, BODY]),)

    def port(self, name: str) -> int:
        return self.cluster.port + int(name[1:]) - 1

    async def stop(self, name: str, number: signal.Signals) -> Path:
        """Stop the node and return its directory."""
        pid = self.cluster.pid(name)
        self.cluster._signal(number, (name,))
        await until(lambda: not Path(f"/proc/{pid}").exists(), f"{name} is gone")
        return self.cluster.data / name

    async def start(self, name: str) -> dict[str, Any]:
        """Start the node, wait until all serve, and return its recovery report."""
        await self.cluster.run_by_hand(name)
        await wait_until_all_serve(self.cluster.seeds, 3)
        return self.opened(name)

    def opened(self, name: str) -> dict[str, Any]:
        events = self.cluster.events(name)
        return [event for event in events if event["event"] == "store opened"][-1]

    async def actor(self, name: str) -> str:
        return str((await self.status(name))["actor"])

    async def status(self, name: str) -> dict[str, Any]:
        async with FramesClient(self.port(name)) as client:
            return dict((await client.ask(StatusRequest(STATUS_REQUEST, 0))).status)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[DamagedCluster]:
    data = tmp_path_factory.mktemp("damage") / "data"
    async with ClusterProcess(data, 3, "--no-restart") as cluster:
        await wait_until_all_serve(cluster.seeds, 3)
        yield DamagedCluster(cluster)


def newest_groups(directory: Path) -> tuple[Path, bytes, list[Any]]:
    """Return the path, bytes and valid groups of the newest non-empty segment."""
    for file in sorted(directory.glob("log-*"), reverse=True):
        data = file.read_bytes()
        if groups := list_groups(data, int(file.name.removeprefix("log-"))):
            return file, data, groups
    raise AssertionError("no group in any segment")


async def test_torn_log_tail_is_discarded(nodes: DamagedCluster) -> None:
    """Only the first sector of the last group reached the disk."""
    await nodes.write()
    before = await nodes.actor("n2")
    directory = await nodes.stop("n2", signal.SIGKILL)
    file, _, groups = newest_groups(directory)
    last = groups[-1]
    generation = int(file.name.removeprefix("log-"))
    torn = encode_group(generation, last.number + 1, last.number, b"\x81" * 4000, 12345)
    with file.open("r+b") as log:
        log.seek(last.end)
        log.write(torn[:512])
    opened = await nodes.start("n2")
    assert (opened["damaged"], opened["clean"]) == (False, False)
    assert opened["partitions_missing"] == 0
    assert await nodes.actor("n2") == before
    await nodes.assert_complete("n2")


async def test_corrupt_log_triggers_a_rebuild(nodes: DamagedCluster) -> None:
    before = await nodes.actor("n2")
    for _ in range(10):  # Replay skips the groups that a background checkpoint has covered.
        for _ in range(4):
            await nodes.write(KEYS // 4)
        directory = await nodes.stop("n2", signal.SIGKILL)
        file, data, groups = newest_groups(directory)
        with closing(LmdbTable(str(directory / "table"))) as table:
            covered = read_position(table).number
        if len(groups := [group for group in groups if group.number > covered]) > 2:
            break
        await nodes.start("n2")
    assert len(groups) > 2
    damaged = groups[len(groups) // 2]
    middle = data.rindex(damaged.payload, 0, damaged.end)  # Zeros may precede and follow a group.
    with file.open("r+b") as log:
        log.seek(middle)
        log.write(bytes([data[middle] ^ 1]))
    opened = await nodes.start("n2")
    assert (opened["damaged"], opened["partitions_missing"]) == (True, 256)
    assert await nodes.actor("n2") != before
    await nodes.assert_complete("n2")


async def test_corrupt_value_is_served_by_peers_and_repaired(nodes: DamagedCluster) -> None:
    async with FramesClient(nodes.port("n2")) as client:
        done = await client.ask(put(b"precious", packed("a value found nowhere else"), w=3))
        assert isinstance(done, PutResponse)
    directory = await nodes.stop("n2", signal.SIGTERM)
    assert flip_bits(directory / "table" / "data.mdb", b"a value found nowhere else")
    opened = await nodes.start("n2")
    assert (opened["damaged"], opened["partitions_missing"]) == (False, 0)
    async with FramesClient(nodes.port("n2")) as client:
        answer = await client.ask(get(b"precious"))
        assert answer.payloads == (packed("a value found nowhere else"),)
    metrics = await until_metrics(
        nodes.port("n2"), lambda m: m["dynamo_read_repairs_total"] >= 1, "it is repaired"
    )
    assert metrics["dynamo_damaged_keys"] == 0
    assert metrics["dynamo_corrupt_records_total"] >= 1
    async with FramesClient(nodes.port("n2")) as client:
        assert await client.read_own(b"precious") == answer.payloads


def flip_bits(file: Path, near: bytes) -> int:
    """Flip a bit in each occurrence of the bytes; return the count."""
    data = bytearray(file.read_bytes())
    count, place = 0, data.find(near)
    while place >= 0:
        data[place + 3] ^= 4
        count += 1
        place = data.find(near, place)
    file.write_bytes(data)
    return count


@pytest.mark.rotating
@pytest.mark.parametrize("how", ["pages", "cut", "header"])
async def test_corrupt_table_triggers_a_rebuild(nodes: DamagedCluster, how: str) -> None:
    """LMDB detects the damage at startup, and the node quarantines its files."""
    await nodes.write()
    before = await nodes.actor("n2")
    directory = await nodes.stop("n2", signal.SIGTERM)
    file = directory / "table" / "data.mdb"
    data = file.read_bytes()
    assert len(data) > 20 * 4096
    if how == "pages":
        file.write_bytes(data[: 2 * 4096] + b"\xa5" * (len(data) - 2 * 4096))
    elif how == "cut":
        file.write_bytes(data[: len(data) // 2])
    else:
        file.write_bytes(bytes(len(data)))
    opened = await nodes.start("n2")
    assert (opened["damaged"], opened["partitions_missing"]) == (True, 256)
    events = [e for e in nodes.cluster.events("n2") if e["event"].startswith("store quarantined")]
    assert events[-1]["level"] == "error"
    assert list(directory.glob("damaged-*/table/data.mdb")), (
        "the damaged files are kept for inspection"
    )
    assert await nodes.actor("n2") != before
    await nodes.assert_complete("n2")


@pytest.mark.parametrize("name", ["n2", pytest.param("n3", marks=pytest.mark.long)])
async def test_rolled_back_disk_is_detected(nodes: DamagedCluster, name: str) -> None:
    """Peers remember a later boot. n2 dials n3, so both ends of a link must detect that."""
    directory = await nodes.stop(name, signal.SIGKILL)
    old = directory.with_name(f"old {name}")
    shutil.copytree(directory, old)
    await nodes.start(name)
    await nodes.write(30)
    before = await nodes.actor(name)
    await nodes.stop(name, signal.SIGKILL)
    shutil.rmtree(directory)
    old.rename(directory)
    config = str(nodes.cluster.data / "cluster.yml")
    ended = await run(*SMALL_NODE, "run", "--config", config, "--name", name)
    assert ended.status == 1, ended.all_output()
    assert "Traceback" not in ended.all_output()
    assert f"{name}'s disk was rolled back" in ended.err[-1]
    assert '"level": "critical"' in ended.err[-1]
    opened = await nodes.start(name)
    assert opened["partitions_missing"] == 256
    assert await nodes.actor(name) != before
    await nodes.assert_complete(name)


async def test_snapshot_of_a_running_node_is_detected(nodes: DamagedCluster) -> None:
    directory, image = nodes.cluster.data / "n2", nodes.cluster.data / "image"
    before = await nodes.actor("n2")
    nodes.cluster._signal(signal.SIGSTOP, ("n2",))
    shutil.copytree(directory, image)
    nodes.cluster._signal(signal.SIGCONT, ("n2",))
    await wait_until_all_serve(nodes.cluster.seeds, 3)
    async with asyncio.timeout(60), connect(nodes.cluster.seeds) as db:
        imaged = (await nodes.status("n2"))["progress_mark"] + 1  # one may have been unsynced
        while (await nodes.status("n2"))["progress_mark"] <= imaged:
            await db.table("session").put("key", "value", w=3)
    await nodes.write(5)
    shutil.rmtree(await nodes.stop("n2", signal.SIGKILL))
    image.rename(directory)
    config = str(nodes.cluster.data / "cluster.yml")
    ended = await run(*SMALL_NODE, "run", "--config", config, "--name", "n2")
    assert (ended.status, "n2's disk was rolled back" in ended.err[-1]) == (1, True)
    await nodes.start("n2")
    assert await nodes.actor("n2") != before
    await nodes.assert_complete("n2")


async def test_a_lost_disk_is_rebuilt_in_spite_of_bootstrap(nodes: DamagedCluster) -> None:
    await nodes.write(5)
    shutil.rmtree(await nodes.stop("n2", signal.SIGKILL))
    await nodes.cluster.run_by_hand("n2", options=("--bootstrap",))
    await until(lambda: nodes.opened("n2")["partitions_missing"] == 256, "n2 rebuilds")
    await wait_until_all_serve(nodes.cluster.seeds, 3)
    await nodes.assert_complete("n2")


async def test_two_daemons_on_one_directory(nodes: DamagedCluster) -> None:
    config = str(nodes.cluster.data / "cluster.yml")
    second = await run(*SMALL_NODE, "run", "--config", config, "--name", "n1")
    assert second.status == 1
    assert "is in use by another node (pid " in second.all_output()
    assert "Traceback" not in second.all_output()
    await nodes.assert_complete("n1")
