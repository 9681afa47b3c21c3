"""Tables are created, altered and dropped in a running cluster, also while a node is away."""

import asyncio
import json
from pathlib import Path
from typing import Any

import grpc
import pytest
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, run
from timing.polling import pause

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo_client import Database, connect
from dynamo_protos import kv_pb2, kv_pb2_grpc

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def wait_for_table(db: Database, name: str) -> None:
    async with asyncio.timeout(30):
        while True:
            try:
                db.table(name)
                return
            except UnknownTable:
                await pause()


async def wait_for_transition(db: Database, name: str) -> None:
    async with asyncio.timeout(60):
        while (await db.tables())[name]["settling"]:
            await pause()


async def test_table_changes_apply_live_and_survive_a_restart(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        async with connect(cluster.seeds) as db, connect(cluster.seeds) as other:
            await other.table("cart").put("k", "v")
            await db.create_table("orders", conflict_rule="lww")
            await db.table("orders").put("first", 1)
            await wait_for_table(other, "orders")
            assert (await other.table("orders").get("first")).value == 1
            async with grpc.aio.insecure_channel(f"127.0.0.1:{cluster.port + 100}") as channel:
                request = kv_pb2.GetRequest(table="orders", key=b"first")
                kv: Any = kv_pb2_grpc.KVStub(channel)
                assert (await kv.Get(request, timeout=20)).values
            with pytest.raises(InvalidRequest, match="table orders already exists"):
                await other.create_table("orders")

            # A node is away while a table is altered and another dropped.
            cluster.stop_node("n3")
            await cluster.until_exited("n3")
            await db.alter_table("orders", r=1, w=3)
            orders = (await db.tables())["orders"]
            assert (orders["r"], orders["w"], orders["settling"]) == (2, 3, True)
            await db.drop_table("session")
            await cluster.run_by_hand("n3")
            await wait_for_transition(db, "orders")
            assert (await db.tables())["orders"]["r"] == 1
            assert (await db.table("orders").get("first", r=1)).value == 1
        await cluster.stop_by_hand("n3")
        await cluster.stop()
        await cluster.start()
        async with connect(cluster.seeds) as db:
            tables = await db.tables()
            assert "session" not in tables
            assert (await db.table("orders").get("first")).value == 1
        events = [event["event"] for event in cluster.events("n1")]
        assert sum("ignoring the tables" in event for event in events) == 1


async def test_table_command(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 1) as cluster:

        async def table(status: int, *arguments: str) -> Any:
            options = ("--seeds", cluster.seeds, "--timeout-ms", "20000", "--json")
            done = await run(*CLIENT_COMMAND, *options, "table", *arguments)
            assert done.status == status, done.all_output()
            return json.loads("\n".join(done.out))

        created = await table(0, "create", "orders", "conflict_rule=lww", "sloppy=false")
        assert created | {"table": "orders", "n": 1, "sloppy": False, "settling": False} == created
        wrong = await table(2, "alter", "orders", "n=5")
        assert wrong["message"] == "N=5 is above the 1 nodes that hold data; lower N"
        assert await table(1, "drop", "orders") == {"table": "orders", "dropped": False}
        assert await table(0, "drop", "orders", "--yes") == {"table": "orders", "dropped": True}
        listed = (await table(0, "list"))["tables"]
        assert "orders" not in listed
        assert listed["cart"]["id"] == 1
