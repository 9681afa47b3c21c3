"""A real node refuses puts on a full disk and exits after a failed fsync, losing nothing."""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from drivers.frames_client import FramesClient, get, packed, put
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import ClusterProcess, Program, until
from timing.polling import pause

from dynamo.errors import Code
from dynamo.messages.kv import Failed, PutResponse
from dynamo_client import Database, QuorumNotReached, Unavailable, connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SICK_NODE = Path(__file__).parents[2] / "support" / "programs" / "sick_node.py"
KEYS = 60
LARGE = "x" * 200_000


class FaultyDiskCluster:
    """Three nodes, with injectable disk faults on n3."""

    def __init__(self, cluster: ClusterProcess, data: Path, flags: Path) -> None:
        self.cluster, self.data, self.flags = cluster, data, flags
        self.port = cluster.port + 2
        self.node = self.start_node()

    def start_node(self) -> Program:
        """Start n3 in its own process."""
        config = str(self.cluster.data / "cluster.yml")
        os.environ["SICK"] = str(self.flags)
        words = ("run", "--config", config, "--name", "n3", "--data", str(self.data))
        return Program("env", f"SICK={self.flags}", sys.executable, str(SICK_NODE), *words)

    def inject(self, how: str) -> None:
        (self.flags / how).touch()

    def recover(self, how: str) -> None:
        (self.flags / how).unlink()

    async def fill(self, first: int, count: int = KEYS) -> None:
        """Write keys at W=3."""
        async with connect(self.cluster.seeds) as db:
            cart = db.table("cart")
            numbers = range(first, first + count)
            await asyncio.gather(*(cart.put(f"key {n}", n, w=3) for n in numbers))

    async def n3_has(self, numbers: range) -> None:
        """Check n3's own copy."""
        async with FramesClient(self.port) as client:
            for number in numbers:
                assert await client.read_own(b"key %d" % number) == (packed(number),)

    async def takes_puts(self, takes: bool) -> None:
        """Wait until n3 accepts or refuses puts."""
        async with FramesClient(self.port) as client, asyncio.timeout(30):
            while True:
                answer = await client.ask(put(b"probe", packed("probe")))
                if isinstance(answer, PutResponse) is takes:
                    break
                await pause()
        if not takes:
            assert isinstance(answer, Failed)
            assert (Code(answer.code), answer.unknown) == (Code.OVERLOADED, False)
            assert answer.message.startswith("this node is rejecting writes: disk full")
            assert answer.retry_after_ms > 0


@asynccontextmanager
async def faulty_disk_cluster(tmp_path: Path, data: Path) -> AsyncIterator[FaultyDiskCluster]:
    flags = tmp_path / "flags"
    flags.mkdir()
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        await wait_until_all_serve(cluster.seeds, 3)
        pid = cluster.pid("n3")
        cluster.kill("n3")
        await until(lambda: not Path(f"/proc/{pid}").exists(), "n3 is gone")
        world = FaultyDiskCluster(cluster, data, flags)
        try:
            await wait_until_all_serve(cluster.seeds, 3)
            yield world
        finally:
            if world.node.status is None:
                world.node.signal(15)
            await world.node.ended()
            print("\n".join(world.node.err[-30:]))


@pytest.mark.long
async def test_full_disk_refuses_puts_but_serves_gets_and_deletes(tmp_path: Path) -> None:
    async with faulty_disk_cluster(tmp_path, tmp_path / "n3") as world:
        await world.fill(0)
        world.inject("no-room")
        await world.takes_puts(False)
        async with connect(world.cluster.seeds) as db:
            cart = db.table("cart")
            assert await cart.put("by two", 1), "the full node is skipped"
            with pytest.raises((QuorumNotReached, Unavailable)) as refused:
                await cart.put("by three", 1, w=3, timeout_ms=20_000)
            assert "disk full" in str(refused.value)
        async with FramesClient(world.port) as client:
            answer = await client.ask(get(b"key 0"))
            assert answer.payloads == (packed(0),)
            gone = await client.ask(put(b"key 0", None, context=answer.context, w=3))
            assert isinstance(gone, PutResponse), "all three accept a delete"
        assert world.node.status is None
        world.recover("no-room")
        await world.takes_puts(True)
        await world.fill(KEYS)
        await world.n3_has(range(1, 2 * KEYS))


async def test_failed_fsync_exits_with_a_critical_log_event(tmp_path: Path) -> None:
    async with faulty_disk_cluster(tmp_path, tmp_path / "n3") as world:
        await world.fill(0)
        world.inject("fsync-fails")
        async with connect(world.cluster.seeds) as db:
            cart = db.table("cart")
            for number in range(KEYS, 2 * KEYS):
                await cart.put(f"key {number}", number)
            assert await world.node.ended() == 1
            last = world.node.err[-1]
            assert '"level": "critical"' in last
            assert "the log cannot be trusted any more: cannot sync" in last
            assert "StorageFailed" in last
            assert "Traceback" not in world.node.all_output()
            world.recover("fsync-fails")
            world.node = world.start_node()
            await wait_until_all_serve(world.cluster.seeds, 3)
            await world.n3_has(range(KEYS))
            for number in range(2 * KEYS):
                assert (await cart.get(f"key {number}", r=3)).value == number


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A private 24 MiB file system."""
    place = tmp_path / "small"
    place.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=24m", "tmpfs", str(place)]
    if os.geteuid() != 0 or subprocess.run(mount, capture_output=True).returncode != 0:
        pytest.skip("a small disk of its own needs the right to mount one")
    try:
        yield place
    finally:
        subprocess.run(["umount", "-l", str(place)], check=True)


async def test_a_disk_that_is_really_full(tmp_path: Path, small_disk: Path) -> None:
    """Writes fill the disk, then an unrelated file temporarily takes the reserve too."""
    async with faulty_disk_cluster(tmp_path, small_disk / "n3") as world:
        await world.fill(0)
        async with connect(world.cluster.seeds) as db:
            cart, number = db.table("cart"), 0
            while await _put_large_value(db, number):
                number += 1
            assert 10 < number < 200, world.node.all_output()
            await world.takes_puts(False)
            filler = small_disk / "stranger"
            _fill_up(filler)
            for key in range(20):
                assert await cart.put(f"by two {key}", key)
            async with connect(world.cluster.seeds) as unaware:
                writes = [(f"together {key}", key) for key in range(384)]
                results = await unaware.table("cart").batch_put(writes, timeout_ms=20_000)
                assert set(map(type, results)) == {bytes}
            await world.n3_has(range(KEYS))
            assert world.node.status is None
            filler.unlink()
            for key in range(number):
                await cart.delete(f"large {key}")
        assert world.node.status is None
        world.node.signal(15)
        assert await world.node.ended() == 0
        world.node = world.start_node()
        await wait_until_all_serve(world.cluster.seeds, 3)
        await world.n3_has(range(KEYS))


async def _put_large_value(db: Database, number: int) -> bool:
    """Return whether all three nodes stored another large value.

    The write that hits the end of the disk waits in n3's log, so it is abandoned.
    """
    writing = asyncio.create_task(db.table("cart").put(f"large {number}", LARGE, w=3))
    while not (await asyncio.wait([writing], timeout=0.2))[0]:
        if (await db.status())["nodes"]["n3"]["state"] == "full":
            writing.cancel()
            await asyncio.gather(writing, return_exceptions=True)
            return False
    try:
        await writing
    except Unavailable as refused:
        if "memory full" in str(refused):
            await pause()
            return await _put_large_value(db, number)
        if "disk full" not in str(refused):
            raise
        return False
    return number < 200


def _fill_up(file: Path) -> None:
    with file.open("wb", buffering=0) as stream:
        try:
            while stream.write(bytes(1 << 16)):
                pass
        except OSError:
            return
