"""The client under forks, process pools, threads, event loops, green threads and gunicorn."""

import asyncio
import os
import pickle
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from processes.cluster_process import ClusterProcess

from dynamo_client import Client, Closed, UnknownTable, connect, sync
from dynamo_client._cluster import table_lookup

pytestmark = [pytest.mark.integration, pytest.mark.slow]

HERE = Path(__file__).parent
OPTIONS = {"timeout_ms": 30_000, "connect_timeout_ms": 30_000}


@pytest.fixture(scope="module")
def seeds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = ClusterProcess(tmp_path_factory.mktemp("cluster") / "data", 3)
    asyncio.run(cluster.__aenter__())
    yield cluster.seeds
    asyncio.run(cluster.__aexit__(None, None, None))


def build_environment(seeds: str) -> dict[str, str]:
    return {**os.environ, "SEEDS": seeds, "PYTHONPATH": os.pathsep.join([*sys.path, str(HERE)])}


@pytest.mark.rotating(3)
@pytest.mark.parametrize(
    ("program", "output"),
    [
        ("sync_fork", ""),
        ("asyncio_fork asyncio", ""),
        ("asyncio_fork uvloop", ""),
        ("pool fork", ""),
        ("pool spawn", ""),
        pytest.param("pool forkserver", "", marks=pytest.mark.long),
        ("green gevent", ""),
        ("green eventlet", ""),
        ("green_beside_asyncio gevent", ""),
        ("green_beside_asyncio eventlet", ""),
        ("interpreter_exit", "atexit\nclosed"),
    ],
)
def test_program(seeds: str, program: str, output: str) -> None:
    result = subprocess.run(
        [sys.executable, HERE / "client_programs.py", *program.split()],
        env=build_environment(seeds),
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, output, ""), result.stderr


@pytest.mark.parametrize(
    "worker",
    ["sync", *[pytest.param(name, marks=pytest.mark.long) for name in ("gevent", "gthread")]],
)
def test_gunicorn_preload(seeds: str, worker: str, tmp_path: Path) -> None:
    paths = [f"/{worker}/{number}" for number in range(24)]
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def fetch(path: str) -> str:
            with closing(HTTPConnection(*listener.getsockname(), timeout=60)) as connection:
                connection.request("GET", path)
                return connection.getresponse().read().decode()

        arguments = f"--preload -w 2 -k {worker} -b fd://{listener.fileno()} wsgi_app"
        # gunicorn puts its control socket under one of these directories.
        directories = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
        with subprocess.Popen(
            [sys.executable, "-m", "gunicorn", *arguments.split()],
            env=build_environment(seeds) | directories,
            pass_fds=[listener.fileno()],
            cwd=tmp_path,
        ) as server:
            try:
                with ThreadPoolExecutor(8) as pool:
                    assert list(pool.map(fetch, paths)) == paths
            finally:
                server.terminate()
    assert server.returncode == 0


def test_client_serves_concurrent_and_successive_loops(seeds: str) -> None:
    client = pickle.loads(pickle.dumps(Client(seeds, **OPTIONS)))
    visits = client.table("document").counter("loops")
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda _: asyncio.run(visits.add()), range(6)))
    assert asyncio.run(visits.get()) == 6
    assert len(client._connections) == 1


async def test_connection_refuses_another_loop_before_sending(seeds: str) -> None:
    async with connect(seeds, **OPTIONS) as db:
        cart = db.table("cart")
        for request in (
            cart.put("foreign", 1),
            cart.batch_put([("foreign", 1)]),
            cart.watch().begin(),
            cart.scan().more(),
            db.strong("ledger").put("foreign", 1),
            db.create_table("foreign"),
            db.tables(),
            db.status(),
        ):
            with pytest.raises(Closed, match="another event loop"):
                await asyncio.to_thread(asyncio.run, request)
        assert not (await cart.get("foreign")).found


async def test_new_table_is_usable_at_once(seeds: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The sync creator blocks this loop, so its clients cannot have read the announcement."""
    monkeypatch.setattr(table_lookup, "LOOKUP_TIMEOUT_MS", 30_000)
    async with connect(seeds, **OPTIONS) as db, Client(seeds, **OPTIONS) as lazy:
        with sync.connect(seeds, **OPTIONS) as creator, sync.connect(seeds, **OPTIONS) as other:
            for name in ("first", "second"):
                creator.create_table(name, timeout_ms=30_000)
                other.table(name).put("key", name)
                assert (await db.table(name).get("key")).value == name
            creator.create_table("third", timeout_ms=30_000, conflict_rule="strong")
            assert await lazy.strong("third").put("key", 1) == 1
            with pytest.raises(UnknownTable):
                db.table("missing")


def test_module_level_table_survives_being_recreated(seeds: str) -> None:
    with sync.Client(seeds, **OPTIONS) as client:
        table = client.table("recreated")
        for value in (1, 2):
            client.create_table("recreated", timeout_ms=30_000)
            table.put("key", value)
            assert table.get("key").values == [value]
            client.drop_table("recreated", timeout_ms=30_000)
