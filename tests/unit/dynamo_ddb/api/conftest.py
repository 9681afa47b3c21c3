"""One cluster and gateway for each module; every test creates its own tables."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from drivers.ddb_clients import Client, create_client

from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster


@pytest.fixture(scope="module")
def seeds(patient_nodes: None) -> Iterator[str]:
    with ThreadedCluster() as cluster:
        yield cluster.seeds


@pytest.fixture(scope="module")
def endpoint(seeds: str) -> Iterator[str]:
    with ThreadedGateway(seeds, timeout_ms=20_000) as gateway:
        yield gateway.endpoint


@pytest.fixture(scope="module")
def ddb(endpoint: str) -> Iterator[Client]:
    with closing(create_client(endpoint)) as client:
        yield client
