"""pytest fixtures that give each test an empty in-process cluster, its own or a shared one.

pytest loads this plugin wherever dynamo-kv is installed, so it imports the store only when a
fixture is used.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from dynamo_client import Client, sync
    from dynamo_node import ThreadedCluster
    from dynamo_pytest.shared_cluster import SharedCluster

TIMEOUT_MS = 10_000
"""Generous, so that tests pass on a loaded machine."""
SHARED_PARTITIONS = 16
"""Of the default shared cluster. Raising it slows every scan and table change."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("dynamo_config", "cluster.yml with the nodes and tables of the dynamo fixtures")
    parser.addini("dynamo_shared", "tests share one cluster, emptied for each", "bool", False)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "dynamo(nodes=3, config=None, regions=(), shared=False): "
        "the cluster of this test's dynamo fixtures",
    )


@pytest.fixture(scope="session")
def _dynamo_shared_cluster() -> Iterator["SharedCluster"]:
    from dynamo_pytest.shared_cluster import SharedCluster

    with closing(SharedCluster()) as shared:
        yield shared


@pytest.fixture
def dynamo_cluster(request: pytest.FixtureRequest) -> Iterator["ThreadedCluster"]:
    """An empty cluster in memory, with `seeds`, `stop`, `start` and `advance_clock`."""
    marker = request.node.get_closest_marker("dynamo")
    arguments, options = (marker.args, {**marker.kwargs}) if marker else ((), {})
    is_shared = options.pop("shared", request.config.getini("dynamo_shared"))
    if type(is_shared) is not bool:
        raise pytest.UsageError(f"shared must be True or False, not {is_shared!r}")
    if unknown := options.keys() - {"nodes", "config", "regions"}:
        raise pytest.UsageError(
            f"the dynamo marker takes nodes, regions, config or shared, not {min(unknown)}"
        )
    build = partial(_build_cluster, request.config, is_shared, *arguments, **options)
    if not is_shared:
        with build() as cluster:
            yield cluster
        return
    # It is emptied before a test, not after: the previous test's clients have closed only now.
    shared: SharedCluster = request.getfixturevalue("_dynamo_shared_cluster")
    for_dynamodb = "dynamodb_endpoint" in request.fixturenames
    yield shared.prepare((arguments, options), build, for_dynamodb=for_dynamodb)


@pytest.fixture
def dynamo_url(dynamo_cluster: "ThreadedCluster") -> str:
    """The connection URL of `dynamo_cluster`."""
    return (
        f"dynamo://{dynamo_cluster.seeds}?timeout_ms={TIMEOUT_MS}&connect_timeout_ms={TIMEOUT_MS}"
    )


@pytest.fixture
def dynamo_db(dynamo_url: str) -> Iterator["sync.Database"]:
    """A blocking client of `dynamo_cluster`."""
    from dynamo_client import sync

    with sync.connect(dynamo_url) as database:
        yield database


@pytest.fixture
def dynamo_async_db(dynamo_url: str) -> "Client":
    """An asyncio client of `dynamo_cluster`, which closes with the test's event loop."""
    from dynamo_client import Client

    return Client(dynamo_url)


@pytest.fixture
def dynamodb_endpoint(dynamo_url: str) -> Iterator[str]:
    """The URL of a DynamoDB gateway on `dynamo_cluster`, which accepts any access key."""
    from dynamo_ddb.threaded import ThreadedGateway

    with ThreadedGateway(dynamo_url) as gateway:
        yield gateway.endpoint


def _build_cluster(
    settings: pytest.Config,
    is_shared: bool,
    nodes: int | None = None,
    config: str | Path | None = None,
    regions: str | Sequence[str] = (),
) -> "ThreadedCluster":
    from dynamo.config import builtin
    from dynamo_node import ThreadedCluster

    if nodes is not None and config is not None:
        raise pytest.UsageError("pass nodes or config to the dynamo marker, not both")
    if regions and config is not None:
        raise pytest.UsageError("pass regions or config to the dynamo marker, not both")
    if nodes is not None or regions:
        return ThreadedCluster(3 if nodes is None else nodes, regions=regions, encrypted=True)
    file = config or settings.getini("dynamo_config")
    if is_shared and not file:
        small = replace(builtin(1), partitions=SHARED_PARTITIONS)
        return ThreadedCluster(config=small, encrypted=True)
    return ThreadedCluster(config=settings.rootpath / file if file else None, encrypted=True)
