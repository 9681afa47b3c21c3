"""`dynamo-ddb serve --data`, which takes the place of DynamoDB Local."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from drivers.ddb_backups import back_up, read_items, restore, wait_until_active
from drivers.ddb_clients import create_client, create_table, wire
from processes.cluster_process import ClusterProcess

from dynamo.toolkit.process.child import python_command
from dynamo_client import InvalidRequest, connect
from dynamo_node import Embedded

pytestmark = [pytest.mark.slow, pytest.mark.integration]

SERVE = python_command("dynamo_ddb", "serve", "--port", "0", "--data")


@contextmanager
def serving(directory: Path) -> Iterator[str]:
    with subprocess.Popen([*SERVE, directory], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield re.search(r"http://127.0.0.1:\d+", process.stdout.readline())[0]
            process.terminate()
            assert process.wait(60) == 0
        finally:
            process.kill()


def test_tables_streams_and_backups_survive_a_restart(tmp_path: Path) -> None:
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    with serving(tmp_path) as endpoint, closing(create_client(endpoint)) as ddb:
        table = create_table(ddb, StreamSpecification=stream)
        ddb.put_item(TableName=table, Item=wire(pk="a"))
        backup = back_up(ddb, table)
    with (
        serving(tmp_path) as endpoint,
        closing(create_client(endpoint, "dynamodb", "another:key")) as ddb,
        closing(create_client(endpoint, "dynamodbstreams")) as streams,
    ):
        arn = ddb.describe_table(TableName=table)["Table"]["LatestStreamArn"]
        assert len(streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]) == 1
        wait_until_active(ddb, copy := restore(ddb, backup))
        assert read_items(ddb, copy) == read_items(ddb, table) == [wire(pk="a")]


async def test_its_few_partitions_serve_many_segments_and_a_growth(tmp_path: Path) -> None:
    cluster = ClusterProcess(tmp_path / "data", 3, "--grow", "--no-restart")
    keys = [f"{number:02}" for number in range(30)]
    with serving(cluster.data) as endpoint, closing(create_client(endpoint)) as ddb:
        table = create_table(ddb)
        for key in keys:
            ddb.put_item(TableName=table, Item=wire(pk=key))
        pages = [ddb.scan(TableName=table, Segment=each, TotalSegments=40) for each in range(40)]
        assert sorted(item["pk"]["S"] for page in pages for item in page["Items"]) == keys
    async with cluster, connect(cluster.seeds) as db:
        assert (db.ring().partitions, len(db.ring().members)) == (16, 3)
        assert len([each async for each in db.transactions.table(table).scan()]) == len(keys)


@pytest.mark.parametrize("shared", [False, True])
async def test_a_store_keeps_its_initial_partitions(shared: bool, tmp_path: Path) -> None:
    for partitions in 32, 64:
        async with connect(Embedded(tmp_path, shared=shared, initial_partitions=partitions)) as db:
            assert db.ring().partitions == 32
    for wrong in 0, 24, True, "16":
        with pytest.raises(InvalidRequest, match="initial_partitions"):
            Embedded(tmp_path, initial_partitions=wrong)


@pytest.mark.parametrize(
    ("options", "problem"), [([], "needs a directory"), (["--workers=2"], "combined with --data")]
)
def test_a_wrong_command_ends_with_the_reason(options: list, problem: str, tmp_path: Path) -> None:
    (file := tmp_path / "file").touch()
    ended = subprocess.run(
        [*SERVE, file, *options], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ended.returncode, problem in ended.stderr) == (2, True)
