"""Bursts several times the size of memtables and send buffers, on real nodes."""

import asyncio
from dataclasses import replace
from pathlib import Path

import grpc.aio
import pytest
from processes.cluster_process import ClusterProcess

from dynamo.config import builtin
from dynamo.limits import MIB, NodeLimits
from dynamo_client import RAW, connect
from dynamo_node.config.renderer import render
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc

VALUE = bytes(MIB)
TIMEOUT_S = 60


class SmallMemtables(ClusterProcess):
    """Three nodes with the smallest legal memtable."""

    def _cluster_options(self) -> tuple[str, ...]:
        config = builtin(len(self.names), str(self.data), self.port)
        limits = NodeLimits(memory_table_bytes_max=16 * MIB)
        nodes = tuple(replace(node, limits=limits) for node in config.nodes)
        timing = replace(config.timing, idle_timeout_ms=30_000)
        self.grpc_address = f"127.0.0.1:{nodes[0].grpc_port}"
        file = self.data.with_suffix(".yml")
        file.write_text(render(replace(config, nodes=nodes, timing=timing)))
        return "--config", str(file)


async def write_natively(seeds: str, names: list[bytes]) -> None:
    async with connect(seeds, timeout_ms=TIMEOUT_S * 1000) as db:
        cart = db.table("cart", RAW)
        # One partition key, so that one link carries the whole burst.
        await asyncio.gather(*(cart.put("single", VALUE, sort_key=name) for name in names))
        batches = [cart.batch_put([("batch", VALUE, None, name)]) for name in names]
        assert {type(result) for (result,) in await asyncio.gather(*batches)} == {bytes}


async def write_over_grpc(address: str, names: list[bytes]) -> None:
    async with grpc.aio.insecure_channel(address) as channel:
        kv, strong = kv_pb2_grpc.KVStub(channel), strong_pb2_grpc.StrongKVStub(channel)
        items = [{"key": b"grpc", "sort_key": name, "value": VALUE} for name in names]
        puts = [kv_pb2.PutRequest(table="cart", **item) for item in items]
        await asyncio.gather(*(kv.Put(put, timeout=TIMEOUT_S) for put in puts))
        changes = [strong_pb2.StrongPutRequest(table="ledger", **item) for item in items]
        responses = await asyncio.gather(*(strong.Put(put, timeout=TIMEOUT_S) for put in changes))
        assert {response.version for response in responses} == {1}


@pytest.mark.slow
@pytest.mark.parametrize("burst", [12, pytest.param(80, marks=pytest.mark.long)])
async def test_no_write_of_a_burst_fails(tmp_path: Path, burst: int) -> None:
    names = [b"%03d" % number for number in range(burst)]
    cluster = SmallMemtables(tmp_path / "data")
    async with cluster:
        await write_natively(cluster.seeds, names)
        await write_over_grpc(cluster.grpc_address, names)
        async with connect(cluster.seeds, timeout_ms=TIMEOUT_S * 1000) as db:
            for key in ("single", "batch", "grpc"):
                entries = db.table("cart", RAW).query(key)
                assert [each.sort_key async for each in entries if each.values == [VALUE]] == names
