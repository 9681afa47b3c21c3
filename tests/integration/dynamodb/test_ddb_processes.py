"""`dynamo-node up --dynamodb-port`, `dynamo-ddb serve` and the pytest fixture."""

import asyncio
import os
import signal
import sys
import threading
from contextlib import closing
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
from botocore.exceptions import ClientError
from drivers.ddb_backups import (
    back_up,
    build_import,
    read_items,
    restore,
    serve_bucket,
    wait_for_import,
    wait_until_active,
)
from drivers.ddb_clients import create_client, create_table, refused, wire
from fakes.s3 import Version
from processes import cluster_process
from processes.cluster_process import ClusterProcess, free_port, until
from processes.gateway_process import GatewayProcess
from prometheus_client.parser import text_string_to_metric_families

from dynamo_client import InvalidRequest, Tls, connect
from dynamo_client.backups.keys import choose_keyring

pytestmark = [pytest.mark.slow, pytest.mark.integration]

PAGE = "http://localhost:3000"
NODE = (sys.executable, "-P", "-m", "dynamo_node")


@pytest.mark.dynamo(nodes=1)
def test_the_fixture_gives_an_endpoint(dynamodb_endpoint: str) -> None:
    with closing(create_client(dynamodb_endpoint)) as ddb:
        table = create_table(ddb, SSESpecification={"Enabled": True})
        assert ddb.list_tables()["TableNames"] == [table]
        assert "SSEDescription" in wait_until_active(ddb, restore(ddb, back_up(ddb, table)))


@pytest.mark.long
async def test_the_gateway_of_up_keeps_tables_in_the_first_region(tmp_path: Path) -> None:
    options = "--dynamodb-port", str(free_port(1)), "--dynamodb-cors-origin", PAGE
    async with ClusterProcess(tmp_path / "data", 1, *options, regions=("us", "eu")) as cluster:
        gateway = cluster.facts["dynamodb"]
        request = Request(gateway["endpoint"], headers={"Origin": PAGE}, method="OPTIONS")
        with await asyncio.to_thread(urlopen, request) as preflight:
            assert preflight.headers["Access-Control-Allow-Origin"] == PAGE
        with closing(create_client(gateway["endpoint"])) as ddb:
            table = create_table(ddb)
        async with connect(cluster.seeds, timeout_ms=10_000) as db:
            assert (await db.tables())[f"tx.{table}"]["regions"] == {"us": 1}


@pytest.mark.long
async def test_up_encrypts_a_new_cluster_and_refuses_unencrypted_copies(tmp_path: Path) -> None:
    data, options = tmp_path / "data", ("--dynamodb-port", str(free_port(1)))
    async with ClusterProcess(data, 1, *options) as cluster:
        with closing(create_client(cluster.facts["dynamodb"]["endpoint"])) as ddb:
            table = create_table(ddb, SSESpecification={"Enabled": True})
            ddb.put_item(TableName=table, Item=wire(pk="a", text="confidential"))
        assert await cluster.stop() == 0
    stored = [file.read_bytes() for file in (data / "n1").rglob("*") if file.is_file()]
    assert stored
    assert not any(b"confidential" in content for content in stored)
    verified = await asyncio.create_subprocess_exec(*NODE, "verify", str(data / "n1"))
    assert await verified.wait() == 0

    async with ClusterProcess(data, 1) as cluster, connect(cluster.seeds, timeout_ms=10_000) as db:
        assert "encryption" in (await db.status())["nodes"]["n1"]["disk"]
        with pytest.raises(InvalidRequest, match="--plaintext"):
            await choose_keyring(db, None, plaintext=False)


async def test_up_restarts_its_gateway_and_another_can_join(tmp_path: Path) -> None:
    port = free_port(1)
    async with ClusterProcess(tmp_path / "data", 1, "--dynamodb-port", str(port)) as cluster:
        gateway = cluster.facts["dynamodb"]
        assert gateway["endpoint"] == f"http://127.0.0.1:{port}"
        with closing(create_client(gateway["endpoint"])) as ddb:
            table = create_table(ddb)
            ddb.put_item(TableName=table, Item=wire(pk="a"))
        os.kill(gateway["pid"], signal.SIGKILL)
        second = GatewayProcess(cluster.seeds)
        try:
            await until(lambda: cluster.facts["dynamodb"]["pid"] != gateway["pid"], "a restart")
            for endpoint in (gateway["endpoint"], await second.endpoint()):
                with closing(create_client(endpoint)) as ddb:
                    assert ddb.get_item(TableName=table, Key=wire(pk="a"))["Item"] == wire(pk="a")
        finally:
            os.kill(second.pid, signal.SIGTERM)
            assert await second.ended() == 0
        assert await cluster.stop() == 0


@pytest.mark.long
async def test_up_secure_serves_https_to_the_clusters_users(tmp_path: Path) -> None:
    options = "--secure", "--dynamodb-port", str(free_port(1))
    async with ClusterProcess(tmp_path / "data", 1, *options) as cluster:
        endpoint, certs = cluster.facts["dynamodb"]["endpoint"], cluster.data / "certs"
        root, ca = Tls(certs / "ca.crt", certs / "client.root.crt"), str(certs / "ca.crt")
        async with connect(cluster.seeds, tls=root, timeout_ms=10_000) as db:
            await db.security.create_user("alice")
            key = (await db.security.create_key("alice")).reveal()
        with closing(create_client(endpoint, key=key, ca=ca)) as ddb:
            assert ddb.list_tables()["TableNames"] == []
            with refused("AccessDeniedException"):
                create_table(ddb)
        unusable = (
            "--https-cert",
            str(cluster.ready_file),
            "--tls-ca",
            ca,
            "--tls-cert",
            str(root.cert),
        )
        program = GatewayProcess(cluster.seeds, *unusable)
        assert await program.ended() == 2
        assert "cannot serve HTTPS" in program.all_output()


@pytest.mark.long
async def test_an_import_survives_the_death_of_its_gateway(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_halfway, has_died = threading.Event(), threading.Event()

    def hold(method: str, key: str) -> None:
        if key == "in/2":
            is_halfway.set()
            has_died.wait(60)

    with serve_bucket(monkeypatch) as bucket:
        for key in "12":  # Each fills a batch, so the first is written before the second is read.
            line = f'{{"Item": {{"pk": {{"S": "{key}"}}, "v": {{"S": "{"x" * 300_000}"}}}}}}'
            bucket.versions[f"in/{key}"] = [Version("", line.encode())]
        bucket.fault = hold
        environment = os.environ | {"PYTHONPATH": cluster_process.ENVIRONMENT["PYTHONPATH"]}
        monkeypatch.setattr(cluster_process, "ENVIRONMENT", environment)
        options = "--dynamodb-port", str(free_port(1))
        async with ClusterProcess(tmp_path / "data", 1, *options) as cluster:
            gateway = cluster.facts["dynamodb"]
            with closing(create_client(gateway["endpoint"])) as ddb:
                started = ddb.import_table(**build_import("in/", "imported"))
            await until(is_halfway.is_set, "the second object is requested")
            os.kill(gateway["pid"], signal.SIGKILL)
            await until(lambda: cluster.facts["dynamodb"]["pid"] != gateway["pid"], "a restart")
            with closing(create_client(gateway["endpoint"])) as ddb:
                with refused("ResourceNotFoundException"):
                    ddb.get_item(TableName="imported", Key=wire(pk="1"))
                has_died.set()
                assert wait_for_import(ddb, started)[1]["ImportedItemCount"] == 2
                assert len(read_items(ddb, restore(ddb, back_up(ddb, "imported")))) == 2


@pytest.mark.long
async def test_the_workers_of_a_gateway_share_port_metrics_and_limits(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 1) as cluster:
        async with GatewayProcess(cluster.seeds, "--workers", "3") as gateway:
            endpoint = await gateway.endpoint()
            await asyncio.to_thread(_check_workers, endpoint)
            taken = GatewayProcess(cluster.seeds, "--workers=2", "--port", endpoint.split(":")[2])
            assert (await taken.ended(), "cannot listen" in taken.all_output()) == (1, True)
        assert gateway.status == 0
        assert "Traceback" not in gateway.all_output()


def _check_workers(endpoint: str) -> None:
    """One large item overdraws the limit for minutes, whichever worker a connection reaches."""
    with closing(create_client(endpoint)) as ddb:
        table = create_table(ddb, OnDemandThroughput={"MaxWriteRequestUnits": 1})
        ddb.put_item(TableName=table, Item=wire(pk="a", text="x" * 390_000))
    for _ in range(12):
        with closing(create_client(endpoint)) as ddb, pytest.raises(ClientError, match="Throttl"):
            ddb.put_item(TableName=table, Item=wire(pk="b"))
        with urlopen(f"{endpoint}/metrics") as response:
            families = {
                at.name: at for at in text_string_to_metric_families(response.read().decode())
            }
        started = families["process_start_time_seconds"].samples
        assert sorted(sample.labels["worker"] for sample in started) == ["0", "1", "2"]
    assert sum(sample.value for sample in families["dynamo_ddb_errors"].samples) == 12
