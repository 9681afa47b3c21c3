"""A change that cannot fit is refused, and one that runs short of space spares the writes."""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from drivers.doctor_checks import Doctor
from processes.cluster_process import until
from structlog.testing import capture_logs
from typer.testing import CliRunner

from dynamo.config import PRESETS, builtin
from dynamo.limits import NodeLimits
from dynamo.ring.joint import PENDING
from dynamo.storage import OsFiles
from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import Database, InvalidRequest, Unavailable, connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_node.runtime import space_check

pytestmark = [pytest.mark.integration, pytest.mark.slow]

MIB = 1 << 20
HEADROOM_BYTES = 2 * MIB
VALUE_BYTES = 16 << 10


class Site:
    """Nodes with real stores, on disks that a test can resize."""

    cluster: LocalCluster
    db: Database

    def __init__(self, path: Path) -> None:
        self._path, self._sizes = path, dict[str, int]()

    @asynccontextmanager
    async def running(
        self, nodes: int, regions: str = "", **options: Any
    ) -> AsyncIterator[Database]:
        timing = replace(PRESETS["lan"], exchange_interval_ms=500)
        config = replace(builtin(nodes, regions=regions or ()), partitions=16, timing=timing)
        async with (
            LocalCluster(path=self._path, config=config, **options) as self.cluster,
            connect(self.cluster.seeds, tls=self.cluster.tls, timeout_ms=15_000) as self.db,
        ):
            yield self.db

    def find_free_bytes(self, name: str) -> int:
        table = self._path / name / "table/data.mdb"
        used_bytes = table.stat().st_blocks * 512 if table.exists() else 0
        return NodeLimits.disk_reserve_bytes + self._sizes.setdefault(name, 1 << 30) - used_bytes

    def read_disk(self, name: str) -> dict[str, Any]:
        self.cluster.node(name).engine.check_disk()
        return self.cluster.node(name).engine.disk_status()

    async def flush(self, name: str) -> int:
        """Return the stored bytes, which are only an estimate until the memtable is flushed."""
        self.cluster.node(name).engine.compact()
        await until(lambda: not self.read_disk(name)["compacting"], f"{name} is compacted")
        return self.read_disk(name)["data_bytes"]

    async def leave_room(self, name: str, copy_mib: float) -> None:
        await self.flush(name)
        room_bytes = HEADROOM_BYTES + int(copy_mib * MIB)
        self._sizes[name] += room_bytes - self.read_disk(name)["room_bytes"]
        self.read_disk(name)

    def skip_checks(self) -> None:
        """As if the disks had filled up after the check."""
        for name in self.cluster.names:
            self.cluster.node(name).core.reconfiguration.admit = lambda *_: True

    async def plan(self, *words: str) -> dict[str, Any]:
        arguments = ["--seeds", self.cluster.seeds, "--json", "member", "plan", *words]
        with capture_logs():
            return json.loads((await asyncio.to_thread(CliRunner().invoke, app, arguments)).stdout)

    async def settle(self) -> None:
        cores = [self.cluster.node(name).core for name in self.db.ring().names]
        await until(
            lambda: (
                not any(each.topology.is_joint or each.topology.schema.before for each in cores)
            ),
            "the change ends",
        )


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    site = Site(tmp_path)
    monkeypatch.setattr(OsFiles, "free_bytes", lambda at: site.find_free_bytes(Path(at._path).name))
    monkeypatch.setattr("dynamo.operations.load.space.RESPONSE_TIMEOUT_S", 15)
    monkeypatch.setattr("drivers.doctor_checks.DEADLINE_S", 20)
    return site


async def fill(table: Any, mib: int) -> None:
    for first in range(0, mib * MIB // VALUE_BYTES, 32):
        keys = [f"k{number}" for number in range(first, first + 32)]
        await asyncio.gather(*(table.put(key, {"v": os.urandom(VALUE_BYTES)}) for key in keys))


async def test_a_leave_is_planned_in_bytes_and_refused_until_it_fits(site: Site) -> None:
    async with site.running(4) as db:
        await fill(db.table("cart"), 8)
        await asyncio.gather(*map(site.flush, site.cluster.names))
        await site.leave_room("n1", 1)
        plan = await site.plan("leave", "n4")
        assert plan["fits"] is False
        assert plan["bytes"] == pytest.approx(6 * MIB, rel=0.25)
        assert plan["disks"]["n4"]["after_bytes"] == 0
        for command in ("leave", "n4"), ("weight", "n1", 4.0):
            refusal = await db.change_members(*command)
            assert refusal.verdict == "refused"
            assert "n1 must copy" in refusal.text
            assert "n2" not in refusal.text
        await site.leave_room("n1", 5)
        assert (await site.plan("leave", "n4"))["fits"] is True
        assert (await db.change_members("leave", "n4")).verdict == "won"
        await site.settle()
        stored_bytes = await site.flush("n2")
        assert plan["disks"]["n2"]["after_bytes"] == pytest.approx(stored_bytes, rel=0.25)

        await site.leave_room("n4", -1)  # it is no member now, and still holds its former data
        joiner = ("n4", "", "", 1.0, "127.0.0.1", site.cluster.config.node("n4").port)
        assert "n4 must copy" in (await db.change_members("replace", "n3", *joiner)).text


@pytest.mark.rotating
@pytest.mark.parametrize(("rule", "secure"), [("lww", False), ("strong", True)])
async def test_only_the_table_that_fits_gains_replicas(site: Site, rule: str, secure: bool) -> None:
    async with site.running(3, secure=secure) as db:
        for name, mib in ("large", 6), ("small", 1):
            await db.create_table(name, n=1, conflict_rule=rule)
            await fill(db.strong(name) if rule == "strong" else db.table(name), mib)
        await site.leave_room("n2", 2.5)
        with pytest.raises(InvalidRequest, match="n2 must copy"):
            await db.alter_table("large", n=3, timeout_ms=15_000)
        await db.alter_table("small", n=3, timeout_ms=15_000)
        await site.settle()
        await site.leave_room("n2", -10)
        assert site.read_disk("n2")["full"]
        await db.alter_table("small", n=1)
        await site.settle()


async def test_no_table_moves_to_a_region_without_room(site: Site) -> None:
    async with site.running(1, "eu,us") as db:
        await db.create_table("plain", regions={"eu": 1})
        await db.transactions.create_table("orders", regions={"eu": 1})
        await fill(db.table("plain"), 2)
        await fill(db.transactions.table("orders"), 2)
        await site.leave_room("us1", 1)
        for name, regions in ("plain", "eu:1,us:1"), ("orders", "eu:1,us:1"), ("orders", "us:1"):
            with pytest.raises(InvalidRequest, match="us1 must copy"):
                await db.alter_table(name, regions=regions, timeout_ms=15_000)
        await site.leave_room("us1", 100)
        await db.transactions.move_table("orders", {"us": 1}, wait=False)


async def test_a_ring_change_pauses_and_a_drop_lets_it_finish(site: Site) -> None:
    async with site.running(4) as db:
        await db.transactions.create_table("orders")
        await fill(db.table("cart"), 14)
        await fill(db.table("catalog"), 1)
        await site.leave_room("n1", 0.2)
        site.skip_checks()
        async with Doctor(site.cluster.seeds).turns_red("replication", "n1 has paused copying"):
            assert (await db.change_members("leave", "n4")).verdict == "won"
        assert site.read_disk("n1")["room_bytes"] > 0
        for key in "abcdefgh":
            await db.table("session").put(key, 1, w=3)
        await db.create_table("other")
        with pytest.raises(Unavailable):
            await db.alter_table("other", w=3, timeout_ms=300)
        await db.drop_table("orders", timeout_ms=15_000)
        assert db.target() is not None
        await db.drop_table("cart")
        await until(
            lambda: not site.cluster.node("n1").kernel.status()["places_of_dropped_tables"],
            "cart is deleted",
        )
        site.cluster.node("n1").engine.compact()
        await site.settle()
        assert site.cluster.node("n1").core.topology.members == ("n1", "n2", "n3")
        items = await db.table("catalog").batch_get([f"k{number}" for number in range(64)])
        assert all(item.found for item in items)


@pytest.mark.rotating
@pytest.mark.parametrize("regions", ["", "eu,us"])
async def test_the_copy_of_a_plain_table_pauses_and_resumes(site: Site, regions: str) -> None:
    async with site.running(1 if regions else 2, regions) as db:
        small = site.cluster.names[1]
        await db.create_table("large", **({"regions": {"eu": 1}} if regions else {"n": 1}))
        await fill(db.table("large"), 8)
        await site.leave_room(small, 0.2)
        site.skip_checks()
        async with Doctor(site.cluster.seeds).turns_red("replication", f"{small} has paused"):
            await db.alter_table("large", **({"regions": "eu:1,us:1"} if regions else {"n": 2}))
        node = site.cluster.node(small)
        paused_ms = node.wall_ms()
        await until(lambda: node.wall_ms() > paused_ms + 1500, "repair has been retried")
        assert site.read_disk(small)["room_bytes"] > 0
        assert node.core.topology.schema.before
        await site.leave_room(small, 100)
        await site.settle()
        assert site.read_disk(small)["data_bytes"] > 8 * MIB


async def test_concurrent_checks_are_bounded(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    async with site.running(2) as db:
        await db.create_table("single", n=1)
        monkeypatch.setattr(space_check, "CHECKS_MAX", 0)
        response = await db.change_members("weight", "n1", 2.0, epoch=db.ring().epoch)
        assert response.verdict == "busy"


@pytest.mark.rotating
@pytest.mark.parametrize("change", ["none", "leave", "raise N"])
async def test_space_can_be_freed_while_every_disk_is_full(site: Site, change: str) -> None:
    async with site.running(4) as db:
        await db.transactions.create_table("orders")
        tables = db.table("cart"), db.strong("ledger"), db.transactions.table("orders")
        for table in tables:
            await fill(table, 1)
        for name in site.cluster.names:
            await site.leave_room(name, -0.5)
        site.skip_checks()
        if change == "leave":
            assert (await db.change_members("leave", "n4")).verdict == "won"
        elif change == "raise N":
            await db.alter_table("ledger", n=4)
        for name in site.cluster.names:
            await site.leave_room(name, -3)
            assert site.read_disk(name)["full"]
        assert site.cluster.node("n1").core.topology.is_joint == (change != "none")
        for key in "k0", "k1", "k2", "k3":
            await tables[0].delete(key, context=(await tables[0].get(key)).context)
            await tables[1].delete(key)
            await tables[2].delete(key)
        for name in "orders", "cart", "ledger":
            await db.drop_table(name, timeout_ms=15_000)
        assert not {"tx.orders", "cart", "ledger"} & (await db.tables()).keys()


async def test_a_join_is_pending_at_once_only_if_its_node_does_not_answer(site: Site) -> None:
    async with site.running(4) as db:
        await db.change_members("leave", "n4")
        await site.settle()
        for name, port in ("n5", reserve_port()), ("n4", site.cluster.config.node("n4").port):
            response = await db.change_members("join", name, "", "", 1.0, "127.0.0.1", port)
            assert (response.verdict, PENDING in response.text) == ("won", name == "n5")
            await db.change_members("cancel")


async def test_no_change_of_n_begins_that_would_stop_the_table(site: Site) -> None:
    async with site.running(4) as db:
        await site.cluster.stop("n3")
        others = [site.cluster.node(name) for name in ("n1", "n2", "n4")]
        await until(lambda: not any(node.is_linked("n3") for node in others), "n3 is unlinked")
        with pytest.raises(Unavailable, match="cart needs 3 of 3 owners, but n3"):
            await db.alter_table("cart", n=2, timeout_ms=2000)
        await db.alter_table("cart", n=4)
        await fill(db.table("cart", strict=True), 1)
