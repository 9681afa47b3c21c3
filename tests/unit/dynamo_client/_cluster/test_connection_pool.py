"""A peer's state between connections."""

from pathlib import Path

import pytest
from processes.cluster_process import until

from dynamo_client import connect
from dynamo_client._cluster import connections
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.seeds import parse_seeds
from dynamo_node import LocalCluster


@pytest.mark.slow
async def test_cancelled_dial_does_not_mark_a_node_unreachable() -> None:
    """`connect` cancels the other seeds' dials once one responds, possibly just as a link opens.
    That node is redialed at once, so requests for it must wait rather than fail."""
    async with LocalCluster(nodes=1) as cluster:
        (seed,) = parse_seeds(cluster.seeds)
        async with ConnectionPool(Calls(), b"", 3000) as links:
            peer = await links.connect_seed(seed)
            assert peer.link is not None
            peer.link.abort("dialing was given up")
            await until(lambda: peer.link is None, "the link is gone")
            links.keep(peer.node, (seed.host, seed.port))
            assert peer.is_undecided
            await links.wait_for_dial(peer)
            assert peer.link is not None


@pytest.mark.slow
async def test_a_rolling_restart_does_not_outrun_the_backoff(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "RECONNECT_MS_MIN", "RECONNECT_MS_MAX", "SHORT_LIVED_S":
        monkeypatch.setattr(connections, name, 1e12)
    async with LocalCluster(path=tmp_path) as cluster, connect(cluster.seeds) as db:
        for name in 2 * list(cluster.names):
            await cluster.stop(name)
            await db.table("session").put("key", name)
            assert (await db.table("session").get("key")).value == name
            await cluster.start(name)
