"""Progress reports of membership changes."""

import asyncio

import pytest
from processes.cluster_process import until

from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import connect
from dynamo_client.cli.member_change import commit, transfers
from dynamo_client.cli.output import DONE
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]


async def test_unreachable_joining_node_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    port = reserve_port()
    absent = f"  n4 at 127.0.0.1:{port} cannot be reached: connection refused"
    async with LocalCluster(3) as cluster, connect(cluster.seeds) as db:
        new_member = ("n4", "n4", "", 1.0, "127.0.0.1", port)
        decided = await commit(db, "join", new_member, None, False)
        assert (decided.status, decided.notes[0]) == (DONE, absent)
        assert "blocked until n4 can be reached" in decided.notes[1]
        assert "`dynamo transfers --wait`" in decided.notes[2]
        assert absent in (await transfers(db, False)).lines

        waiting = asyncio.create_task(transfers(db, True))
        await until(lambda: absent in capsys.readouterr().err, "the unreachable node is reported")
        cancelled = await commit(db, "cancel", (), None, False)
        assert (cancelled.status, "transfers" in str(cancelled.notes)) == (DONE, False)
        assert (await waiting).lines == ["no change is under way"]
