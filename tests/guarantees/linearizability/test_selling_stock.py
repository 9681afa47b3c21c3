"""P7 and P8 with real processes: 32 sellers sell exactly the stock, although its proposer dies."""

import json
import sys
from pathlib import Path

import pytest
from processes.cluster_process import ClusterProcess, run

from dynamo_client import connect

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.exclusive]

SELLERS = """
import multiprocessing, os, signal, sys
from dynamo_client.sync import OutOfBounds, connect

def sell(_):
    left = []
    with connect(sys.argv[1], timeout_ms=10_000, connect_timeout_ms=30_000) as db:
        ready.wait(60)
        try:
            while len(left) <= 1000:
                left.append(db.strong("ledger").increment("stock", -1, minimum=0))
                if left[-1] == 600:
                    os.kill(int(sys.argv[2]), signal.SIGKILL)
        except OutOfBounds:
            return left

context = multiprocessing.get_context("fork")
ready = context.Barrier(32)
with context.Pool(32) as pool:
    print(sum(pool.map(sell, range(32), chunksize=1), []))
"""


async def test_each_unit_is_sold_once(tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data", 5) as cluster,
        connect(cluster.seeds, timeout_ms=10_000, connect_timeout_ms=30_000) as db,
    ):
        ledger = db.strong("ledger")
        await ledger.put("stock", 1000)
        place, _ = ledger._prepare("stock", b"", None)
        proposer = cluster.pid(db.view().ring.preference_list(place.partition, 3)[0])
        sellers = await run(
            sys.executable, "-c", SELLERS, cluster.seeds, str(proposer), seconds=120
        )
        assert sellers.status == 0, sellers.all_output()
        assert sorted(json.loads(sellers.out[0])) == list(range(1000))
        assert (await ledger.get("stock")).value == 0
        await cluster.until_serving(not_by=[proposer])
