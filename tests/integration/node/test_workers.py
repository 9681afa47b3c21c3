"""Nodes with several worker processes, started by one command each."""

import asyncio
import json
import os
import signal
from pathlib import Path

import grpc
import pytest
from processes.cluster_process import CLIENT_COMMAND, NODE_COMMAND, run, until
from processes.worker_cluster import WorkerCluster
from prometheus_client.parser import text_string_to_metric_families
from timing.polling import pause

from dynamo_client import connect
from dynamo_protos import kv_pb2, kv_pb2_grpc

pytestmark = [pytest.mark.integration, pytest.mark.long]

KEYS = [f"key-{number}" for number in range(60)]


async def until_members(db, *expected):
    async with asyncio.timeout(60):
        while db.target() or {member.node for member in db.ring().members} != {*expected}:
            await db.status()
            await pause()


async def test_a_node_runs_restarts_and_resizes_its_workers(tmp_path):
    async with WorkerCluster(tmp_path / "data", (3, 1, 1)) as cluster:
        async with connect(cluster.seeds, timeout_ms=10_000) as db:
            await until_members(db, "n1", "n1+1", "n1+2", "n2", "n3")
            for key in KEYS:
                await db.table("session").put(key, key)

        status, text = await asyncio.to_thread(cluster.fetch, "/metrics")
        families = {each.name: each for each in text_string_to_metric_families(text)}
        partitions = {s.labels["worker"]: s.value for s in families["dynamo_partitions"].samples}
        assert (status, sorted(partitions), sum(partitions.values())) == (200, ["0", "1", "2"], 32)
        assert {s.labels["peer"] for s in families["dynamo_link_up"].samples} == {"n1", "n2", "n3"}

        for key in KEYS[:12]:  # each connection may reach another worker
            options = [("grpc.use_local_subchannel_pool", 1)]
            async with grpc.aio.insecure_channel(f"127.0.0.1:{cluster.port + 100}", options) as at:
                request = kv_pb2.GetRequest(table="session", key=key.encode())
                assert len((await kv_pb2_grpc.KVStub(at).Get(request, timeout=10)).values) == 1

        killed = cluster.read_worker_pid("n1", 2)
        os.kill(killed, signal.SIGKILL)
        await until(lambda: cluster.read_worker_pid("n1", 2) not in (0, killed), "it restarts")
        await until(lambda: cluster.fetch("/health")[0] == 200, "the node is ready again")

        orphan = cluster.read_worker_pid("n1", 1)
        await cluster.until_serving(not_by=cluster.kill("n1"))
        assert cluster.read_worker_pid("n1", 1) not in (0, orphan)

        shown = await run(
            *CLIENT_COMMAND, "--seeds", cluster.seeds, "--timeout-ms", "9000", "status"
        )
        assert [line.split()[0] for line in shown.out[3:6]] == ["n1", "n2", "n3"]

        workers = [cluster.read_worker_pid("n1", index) for index in (1, 2)]
        assert await cluster.stop() == 0
        assert not any(map(Path.exists, (Path(f"/proc/{pid}") for pid in workers)))
        verified = await run(*NODE_COMMAND, "verify", str(cluster.data / "n1"))
        assert (verified.status, sum(": healthy" in line for line in verified.out)) == (0, 3)

        cluster.workers = (1, 2, 1)
        await cluster.start()
        async with connect(cluster.seeds, timeout_ms=10_000) as db:
            await until_members(db, "n1", "n2", "n2+1", "n3")
            assert [(await db.table("session").get(key, r=3)).value for key in KEYS] == KEYS
        await until(lambda: not [*(cluster.data / "n1").glob("worker-*")], "the stores are deleted")


async def test_workers_use_the_certificate_and_key_of_their_node(tmp_path):
    async with WorkerCluster(tmp_path / "data", (2, 1, 1), "--secure") as cluster:
        certs = cluster.data / "certs"
        client = (*CLIENT_COMMAND, "--seeds", cluster.seeds, "--timeout-ms", "9000")
        client += ("--tls-ca", str(certs / "ca.crt"), "--tls-cert", str(certs / "client.root.crt"))
        assert (await run(*client, "put", "session", "key", "value")).status == 0
        status = json.loads("".join((await run(*client, "--json", "status")).out))
        assert status["nodes"]["n1+1"]["disk"]["encryption"]
        assert await cluster.stop() == 0
        verified = await run(*NODE_COMMAND, "verify", str(cluster.data))
        checked = [line for line in verified.out if line.startswith("  checked ")]
        assert (verified.status, len(checked), len(verified.out)) == (0, 4, 8)


async def test_a_cluster_outgrows_its_partitions_and_is_restored_into_more(tmp_path):
    backups = str(tmp_path / "backups")

    async def command(cluster, *words):
        program = await run(
            *CLIENT_COMMAND, "--seeds", cluster.seeds, "--timeout-ms", "9000", *words
        )
        assert program.status == 0, program.all_output()
        return program.all_output()

    async with WorkerCluster(tmp_path / "old", (3, 1, 1), partitions=2) as old:
        async with connect(old.seeds, timeout_ms=10_000) as db:
            await until_members(db, "n1", "n1+1", "n1+2", "n2", "n3")
            for key in KEYS:
                await db.table("session").put(key, key)
                await db.strong("ledger").put(key, key)
        assert "more `partitions`" in await command(old, "doctor")
        await command(old, "backup", "create", backups)
    async with WorkerCluster(tmp_path / "new", (2, 1, 1), partitions=64) as new:
        await command(new, "restore", backups)
        async with connect(new.seeds, timeout_ms=10_000) as db:
            assert [(await db.table("session").get(key)).value for key in KEYS] == KEYS
            assert [(await db.strong("ledger").get(key)).value for key in KEYS] == KEYS
