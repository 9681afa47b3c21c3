"""A stock gRPC client and the `dynamo` command, on a cluster with regions."""

import runpy
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, run, until

from dynamo_client import sync
from dynamo_protos import kv_pb2, kv_pb2_grpc, tables_pb2, tables_pb2_grpc

pytestmark = [pytest.mark.integration, pytest.mark.long]

EXAMPLE = runpy.run_path(str(Path(__file__).parents[3] / "docs/examples/grpc_regions.py"))
SERVING = health_pb2.HealthCheckResponse.SERVING
TIMEOUT_S = 20


async def check_health(address: str, service: str) -> int:
    async with grpc.aio.insecure_channel(address) as channel:
        request = health_pb2.HealthCheckRequest(service=service)
        return (await health_pb2_grpc.HealthStub(channel).Check(request, timeout=TIMEOUT_S)).status


async def test_a_stock_client_prefers_its_region_fails_over_and_fails_back(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 2, regions=("eu", "us")) as cluster:
        addresses = [f"127.0.0.1:{cluster.port + 100 + at}" for at in range(4)]
        regions = EXAMPLE["RegionChannels"](",".join(addresses[2:]), ",".join(addresses[:2]))
        us, eu = regions.channels
        describe = tables_pb2.DescribeClusterRequest()
        await until(lambda: regions.pick() is us and regions.is_ready(eu), "both are ready")
        found = await tables_pb2_grpc.TablesStub(us).DescribeCluster(describe, timeout=TIMEOUT_S)
        assert (found.node[:2], found.regions) == ("us", ["eu", "us"])
        members = [(each.name, each.region, each.grpc_address) for each in found.members]
        assert members == [
            (name, name[:2], at) for name, at in zip(cluster.names, addresses, strict=True)
        ]

        put = kv_pb2.PutRequest(table="cart", key=b"k", value=b"1", session=b"")
        written = await kv_pb2_grpc.KVStub(us).Put(put, timeout=TIMEOUT_S)
        get = kv_pb2.GetRequest(table="cart", key=b"k", session=written.session)
        assert (await kv_pb2_grpc.KVStub(eu).Get(get, timeout=TIMEOUT_S)).values == [b"1"]

        for frozen in (("us1",), ("us1", "us2")):  # no local quorum, then no answer at all
            await cluster.freeze(*frozen)
            await until(lambda: regions.pick() is eu, "the client fails over")
            await kv_pb2_grpc.KVStub(regions.pick()).Put(put, timeout=TIMEOUT_S)
            for service in ("", "region"):
                assert await check_health(addresses[0], service) == SERVING
            cluster.thaw(*frozen)
            await until(lambda: regions.pick() is us, "the client fails back")
        await regions.close()


async def test_tables_have_regions_and_clients_choose_one(tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data", 1, regions=("eu", "us")) as cluster,
        grpc.aio.insecure_channel(f"127.0.0.1:{cluster.port + 101}") as channel,
    ):
        tables = tables_pb2_grpc.TablesStub(channel)
        us, eu = (tables_pb2.RegionReplicas(region=name, replicas=1) for name in ("us", "eu"))

        def order(name: str, **fields) -> tables_pb2.TableOrder:
            return tables_pb2.TableOrder(name=name, fields=tables_pb2.TableFields(**fields))

        alarm = await tables.Create(order("alarm", regions=[us, eu], quorum="global"))
        assert (list(alarm.fields.regions), alarm.fields.quorum) == ([us, eu], "global")
        copy = await tables.Create(tables_pb2.TableOrder(name="copy", fields=alarm.fields))
        assert copy.fields == alarm.fields
        cards = await tables.Create(order("cards"))
        assert (list(cards.fields.regions), cards.fields.quorum) == ([us], "local")
        await tables.Alter(order("cards", regions=[us, eu]))
        cards = await tables.Describe(tables_pb2.DescribeTableRequest(name="cards"))
        assert list(cards.fields.regions) == [us, eu]
        for wrong in ([us, us], [tables_pb2.RegionReplicas(region="mars", replicas=1)]):
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                await tables.Create(order("wrong", regions=wrong))
            assert refusal.value.code() is grpc.StatusCode.INVALID_ARGUMENT

        command = (*CLIENT_COMMAND, "--seeds", cluster.seeds, "--timeout-ms", "10000", "--region")
        assert (await run(*command, "us,eu", "put", "cart", "k", "1")).status == 0
        unknown = await run(*command, "mars", "get", "cart", "k")
        assert unknown.status == 2
        assert "use one of eu, us" in unknown.all_output()

        with sync.connect(cluster.seeds, regions=["us", "eu"], timeout_ms=10_000) as db:
            assert db.region == "us"
            await cluster.freeze("us1")
            db.table("session").put("k", "in flight")
            assert db.region == "eu"
            cluster.thaw("us1")
