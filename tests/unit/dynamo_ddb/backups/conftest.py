"""One node and one gateway for each module; every test creates its own tables."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from drivers.ddb_backups import serve_bucket
from drivers.ddb_clients import Client, create_client
from fakes.s3 import FakeS3

from dynamo_ddb.backups.options import BackupOptions, temporary_backups
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster


@pytest.fixture(scope="module")
def seeds(patient_nodes: None) -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        yield cluster.seeds


@pytest.fixture(scope="module")
def options() -> Iterator[BackupOptions]:
    with temporary_backups() as options:
        yield options


@pytest.fixture(scope="module")
def ddb(seeds: str, options: BackupOptions) -> Iterator[Client]:
    with (
        ThreadedGateway(seeds, backups=options, timeout_ms=20_000) as gateway,
        closing(create_client(gateway.endpoint)) as client,
    ):
        yield client


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    with serve_bucket(monkeypatch) as bucket:
        yield bucket
