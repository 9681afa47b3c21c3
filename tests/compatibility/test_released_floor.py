"""A store below the floor stays closed and unchanged until its whole cluster can follow."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from deployment import PORTS, Deployment, extract, wait_until
from processes.cluster_process import free_port
from store_sample import LOGGED, check_sample

from dynamo.membership.upgrade import load_protocol
from dynamo.protocol import PROTOCOL_MIN
from dynamo.storage.offline import read_store
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo_client import Unavailable, sync
from dynamo_node.config.loader import load

pytestmark = [pytest.mark.integration, pytest.mark.slow]

RELEASES = Path(__file__).with_name("releases")


@pytest.fixture(params=["3d7d69b", "b7f8a6c"], ids=["first release", "just below the floor"])
def stopped(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Deployment]:
    release = RELEASES / request.param
    extract(release / "data", tmp_path, "data")
    now_s = json.loads((release / "state.json").read_text())["stopped_s"] + 120
    with Deployment(tmp_path, 4, now_s, free_port(PORTS)) as deployment:
        yield deployment


def read_contents(deployment: Deployment, name: str) -> tuple[int, dict[str, bytes], list[object]]:
    with read_store(str(deployment.directory / "data" / name)) as store:
        return load_protocol(store.states.get), dict(store.states), [*store.records()]


def wait_for_log(deployment: Deployment, name: str, text: str) -> None:
    wait_until(lambda: text in deployment.read_output(name), f"{name} logs {text!r}")


@asynccontextmanager
async def listen_as_old_node(deployment: Deployment, name: str) -> AsyncIterator[None]:
    fingerprint = load(deployment.directory / "cluster.yml").fingerprint()
    hello = Hello("node", name, fingerprint, 9, PROTOCOL_MIN - 1, "old", durability="fsync")
    callbacks = Callbacks(lambda _: hello, lambda *_: None, lambda *_: None, lambda *_: None)
    async with LinkSet(callbacks) as links:
        await links.listen("127.0.0.1", deployment.nodes[name]["port"])
        yield


def test_the_floor_is_the_protocol_of_the_last_release(tmp_path: Path) -> None:
    (names,) = RELEASES.glob("*/names.txt")
    extract(names.with_name("data"), tmp_path, "data/n1")
    with read_store(str(tmp_path / "data" / "n1")) as store:
        assert load_protocol(store.states.get) == PROTOCOL_MIN


def test_the_nodes_serve_only_once_the_last_has_started(stopped: Deployment) -> None:
    before = read_contents(stopped, "n1")
    stopped.spawn_nodes("n1", "n2", "n3")
    wait_for_log(stopped, "n1", "--upgrade-without n4`")
    with (
        pytest.raises(Unavailable, match="serves once every node runs the new release"),
        sync.connect(stopped.seeds, connect_timeout_ms=1000) as db,
    ):
        db.table("cart").put("early", 1, w=1)
    stopped.stop("n1")
    assert read_contents(stopped, "n1") == before

    stopped.start_nodes("n1", "n4")
    with stopped.connect() as db:
        assert db.active_protocol() == PROTOCOL_MIN
        check_sample(db, LOGGED, month_passed=False)
    stopped.stop("n1")
    assert read_contents(stopped, "n1")[0] == PROTOCOL_MIN


async def test_a_node_of_an_old_release_cannot_be_given_up(stopped: Deployment) -> None:
    async with listen_as_old_node(stopped, "n2"):
        stopped.spawn_nodes("n1", without="n2,n3,n4")
        await asyncio.to_thread(wait_for_log, stopped, "n1", "runs on n2; stop all nodes")
        stopped.stop("n1")
    assert read_contents(stopped, "n1")[0] < PROTOCOL_MIN


def test_an_empty_node_counts_as_upgraded_but_releases_nobody(stopped: Deployment) -> None:
    (stopped.directory / "data" / "n2").rename(stopped.directory / "lost")
    stopped.spawn_nodes("n1", "n2")
    wait_for_log(stopped, "n1", "--upgrade-without n3,n4`")
    stopped.start_nodes("n3", "n4")
    with stopped.connect() as db:
        check_sample(db, LOGGED, month_passed=False)
