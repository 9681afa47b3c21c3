"""Reads of strong items straight from a majority never return a stale value, or hang."""

from pathlib import Path

import pytest
from cluster_process import until

from dynamo_client import Database, connect
from dynamo_client._requests.register_batch import RegisterBatch
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]


def prefer_all_but(db: Database, name: str) -> None:
    for peer in db._require_router().links.peers.values():
        peer.score = peer.latency_ms = 1e9 if peer.node == name else 1.0


def count_coordinated_gets(cluster: LocalCluster) -> int:
    return sum(cluster.node(name).metrics.get_ok.count for name in cluster.names)


async def test_every_majority_reads_the_latest_value(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_client._cluster.peer.SUSPECT_AFTER_MS", 10_000.0)
    async with LocalCluster(path=tmp_path) as cluster, connect(cluster.seeds) as db:
        table = db.transactions.table(await db.transactions.create_table("items"))
        for key in ("changed", "deleted"):
            await table.put(key, "old")
        await cluster.stop("n3")
        await table.put("changed", "new")
        await table.delete("deleted")
        await table.put("created", "new")
        await cluster.start("n3")
        peers = db._require_router().links.peers
        await until(lambda: all(peer.link for peer in peers.values()), "the client reconnects")

        for avoided in ("n3", "n2", "n1"):
            before, values = count_coordinated_gets(cluster), []
            for key in ("changed", "deleted", "created"):
                prefer_all_but(db, avoided)
                values.append(await table.get(key))
            assert values == ["new", None, "new"]
            if avoided == "n2":  # n1 and n3 disagree
                assert count_coordinated_gets(cluster) > before


async def test_a_silent_owner_is_left_to_a_coordinator(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalCluster() as cluster, connect(cluster.seeds) as db:
        table = db.transactions.table(await db.transactions.create_table("items"))
        await table.put("a", 1)
        on_response = RegisterBatch.on_response
        monkeypatch.setattr(
            RegisterBatch,
            "on_response",
            lambda read, peer, *rest: peer.node == "n1" or on_response(read, peer, *rest),
        )
        prefer_all_but(db, "n3")
        assert await table.get("a") == 1
        assert not any(peer.in_flight for peer in db._require_router().links.peers.values())
