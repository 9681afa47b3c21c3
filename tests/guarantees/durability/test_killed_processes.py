"""P1 with real processes: acknowledged writes survive `kill -9` of any number of nodes.

The simulator covers power loss and torn writes.
"""

import shutil
from pathlib import Path

import pytest
from drivers.verified_load import VerifiedLoad, wait_until_all_serve
from processes.cluster_process import ClusterProcess, until

from dynamo_client import connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ALL = ("n1", "n2", "n3")


@pytest.mark.compiled
async def test_kill_9_of_one_two_and_all_nodes_under_load(tmp_path: Path) -> None:
    """The supervisor restarts the nodes while the clients keep writing."""
    async with ClusterProcess(tmp_path / "data") as cluster, VerifiedLoad(cluster.seeds) as load:
        for victims in (("n1",), ("n2", "n3"), ALL):
            await load.progress(150)
            killed = cluster.kill(*victims)
            await cluster.until_serving(not_by=killed)
        await load.progress(150)
        await load.stop()
        async with connect(cluster.seeds, connect_timeout_ms=20_000) as db:
            keys = await load.verify(db)
        starts = [event for event in cluster.events("n3") if event["event"] == "store opened"]
        assert [start["clean"] for start in starts[1:]] == [False, False]
        print(f"{load.acknowledged} acknowledged writes on {keys} keys, {dict(load.failures)}")


@pytest.mark.long
async def test_kill_9_followed_by_manual_restart(tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster,
        VerifiedLoad(cluster.seeds) as load,
    ):
        await load.progress(150)
        cluster.kill("n2")
        await load.progress(150)  # two of three are a quorum
        cluster.kill("n1", "n3")
        await load.stop()
        assert load.failures, "with no node left, writes fail"
        await cluster.run_by_hand(*ALL)
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds, connect_timeout_ms=20_000) as db:
            keys = await load.verify(db)
            await load.verify(db, r=3)
        print(f"{load.acknowledged} acknowledged writes on {keys} keys, {dict(load.failures)}")


@pytest.mark.long
async def test_two_disks_lost_one_after_the_other_under_load(tmp_path: Path) -> None:
    """Only W-1 disks are missing at any time."""
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster,
        VerifiedLoad(cluster.seeds, timeout_ms=5000) as load,
    ):
        for victim in ("n2", "n3"):
            await load.progress(150)
            (pid,) = cluster.kill(victim)
            await until(lambda p=pid: not Path(f"/proc/{p}").exists(), "the process has exited")
            shutil.rmtree(cluster.data / victim)
            await cluster.run_by_hand(victim)
            await wait_until_all_serve(cluster.seeds, 3)
        await load.progress(150)
        await load.stop()
        assert not load.failures, dict(load.failures)
        async with connect(cluster.seeds, connect_timeout_ms=20_000) as db:
            keys = await load.verify(db)
        print(f"{load.acknowledged} acknowledged writes on {keys} keys, two disks lost")
