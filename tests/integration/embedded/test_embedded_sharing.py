"""Several processes on one directory: `Embedded(directory, shared=True)`."""

import asyncio
import gc
import json
import logging
import os
import re
import resource
import shutil
import signal
import stat
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import structlog
import uvloop
from processes.web_server import (
    find_holder,
    is_running,
    kill_holder,
    process_group,
    read_log,
    wait_for,
)
from typer.testing import CliRunner

from dynamo.errors import StorageFailed
from dynamo_client import Client, InvalidRequest, Unavailable, connect, sync
from dynamo_client.cli import app
from dynamo_node import DirectoryInUse, Embedded
from dynamo_node.embedded.shared import attachment, connection, sockets
from dynamo_node.embedded.shared.sockets import CONTROL_SOCKET, SOCKET

pytestmark = [pytest.mark.slow, pytest.mark.integration]

PRELUDE = """
import os, signal, sys, threading
from dynamo_client import sync
from dynamo_node import Embedded
db = sync.Client(Embedded("data", shared=True), timeout_ms=30_000, connect_timeout_ms=30_000)
ledger = db.strong("ledger")
"""
HOLDER = """
ledger.put("holder", "was here")
print("ready", flush=True)
sys.stdin.read()
"""
WORKERS = """
accounts = db.transactions.table(db.transactions.create_table("accounts"))

def add(transaction, key):
    transaction.put(accounts, key, (transaction.get(accounts, key) or 0) + 1)

def work(me):
    for count in range(1, 10_000):
        counts = ledger.update("counts", lambda old: {**old, me: old.get(me, 0) + 1}).value
        assert counts[me] == count
        os.write(1, f"counted {me} {sum(counts.values())}\\n".encode())
        db.table("document").counter(me).add(1)
        assert db.table("document").counter(me).get() == count
        db.transact(lambda transaction: [add(transaction, me + key) for key in "ab"])
        assert accounts.get(me + "b") == count
        for table in (ledger, db.table("session")):
            table.batch_put([(me + "a", count), (me + "b", count)])
            assert [item.value for item in table.batch_get([me + "a", me + "b"])] == [count] * 2
            assert [item.value for item in table.query(me + "a")] == [count]

ledger.put("counts", {})
for _ in range(7):
    if not os.fork():
        work(str(os.getpid()))
sys.stdin.read()
"""
BUSY_PARENT = """
def fill():
    for _ in range(2000):
        db.table("session").put("large", bytes(200_000))
        assert ledger.get("forks").found

ledger.put("forks", 0)
for generation in range(6):
    threading.Thread(target=fill, daemon=True).start()
    for _ in range(5 + generation):
        db.table("session").put("large", bytes(200_000))
    if os.fork():
        os._exit(0)
    ledger.update("forks", lambda count: count + 1)
print("ready", ledger.get("forks").value, flush=True)
"""
UNUSUAL_HOST = """
signal.signal(signal.SIGTERM, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
sys.executable = "/usr/bin/uwsgi"
os.mkdir("deleted")
os.chdir("deleted")
os.rmdir("../deleted")
reading, writing = os.pipe2(os.O_NONBLOCK)  # inheritable
ledger.put("k", 1)
os.close(writing)
assert os.read(reading, 1) == b""
assert "dynamo_node.runtime.node" not in sys.modules
try:
    os.wait()
except ChildProcessError:
    print("ready", flush=True)
sys.stdin.read()
"""
DAEMON = """
ledger.put("k", 1)
parent = os.getpid()
if os.fork():
    os._exit(0)
os.closerange(3, 1000)
while os.getppid() == parent:
    threading.Event().wait(0.01)
print(ledger.get("k").value, "is ready", flush=True)
sys.stdin.read()
"""


@contextmanager
def running(program: str, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    with process_group([sys.executable, "-c", PRELUDE + program], directory) as process:
        wait_for(lambda: re.search("ready|counted", read_log(directory)))
        yield process


def share(directory: Path) -> Embedded:
    return Embedded(directory / "data", shared=True)


def test_no_call_fails_or_is_repeated_while_nodes_and_workers_are_killed(tmp_path: Path) -> None:
    def list_counted() -> list[tuple[str, str]]:
        return re.findall(r"counted (\d+) (\d+)\n", read_log(tmp_path))

    def wait_for_workers(count: int) -> None:
        before = len(list_counted())
        wait_for(lambda: len({pid for pid, _ in list_counted()[before + 7 :]}) == count)

    with running(WORKERS, tmp_path) as parent:
        wait_for_workers(7)
        victims = [parent.pid, *{int(pid) for pid, _ in list_counted()}]
        for survivors, victim in zip(range(7, 1, -1), victims, strict=False):
            os.kill(victim, signal.SIGKILL)
            kill_holder(tmp_path / "data")
            wait_for_workers(survivors)
    with sync.connect(share(tmp_path)) as db:
        counts, counted = db.strong("ledger").get("counts").value, list_counted()
    assert len({total for _, total in counted}) == len(counted)
    unreported = [counts[pid] - count for pid, count in Counter(pid for pid, _ in counted).items()]
    assert set(unreported) <= {0, 1}, "a killed worker has at most one update in flight"


@pytest.mark.rotating
@pytest.mark.parametrize("ending", ["db.close()", "sys.exit()", "os.kill(os.getpid(), 9)"])
def test_asyncio_calls_and_a_watch_outlive_the_first_client_and_its_node(
    ending: str, tmp_path: Path
) -> None:
    async def use(holder: subprocess.Popen[bytes]) -> None:
        async with connect(share(tmp_path)) as db:
            ledger, changes = db.strong("ledger"), db.strong("ledger").watch()
            await changes.begin()
            node = find_holder(tmp_path / "data")
            number = signal.SIGKILL if "kill" in ending else signal.SIGTERM

            async def count(key: str) -> int:
                for done in range(1, 10_000):
                    assert await ledger.put(key, done) == done
                    assert holder.stdin is not None
                    holder.stdin.close()
                    if not is_running(node):
                        break
                    if holder.poll() is not None:
                        with suppress(ProcessLookupError):
                            os.kill(node, number)
                return done

            counts = await asyncio.gather(*map(count, "abcdefgh"))
            seen = [await anext(changes) for _ in range(sum(counts))]
            assert [each.value for each in seen if each.key == b"a"] == [*range(1, counts[0] + 1)]
            assert (await ledger.get("holder")).value == "was here"

    with running(HOLDER + ending, tmp_path) as holder:
        uvloop.run(asyncio.wait_for(use(holder), 60))
    assert read_log(tmp_path) == "ready\n"


def test_a_child_continues_with_a_store_that_was_busy_at_the_fork(tmp_path: Path) -> None:
    with running(BUSY_PARENT, tmp_path):
        assert wait_for(lambda: re.findall(r"ready (\d+)\n", read_log(tmp_path))) == ["6"]


def test_a_stopped_node_is_named_and_keeps_the_store(tmp_path: Path) -> None:
    with sync.connect(share(tmp_path)) as db:
        ledger, node = db.strong("ledger"), find_holder(tmp_path / "data")
        ledger.put("k", 1)

        def is_named() -> bool:
            with pytest.raises(Unavailable) as failed:
                ledger.get("k", timeout_ms=300)
            return f"process {node} runs {tmp_path}/data but is stopped" in str(failed.value)

        os.kill(node, signal.SIGSTOP)
        try:
            wait_for(lambda: ") T" in Path(f"/proc/{node}/stat").read_text())
            wait_for(is_named)
        finally:
            os.kill(node, signal.SIGCONT)
        assert ledger.get("k").value == 1
        assert find_holder(tmp_path / "data") == node


def test_the_node_is_independent_of_the_process_that_started_it(tmp_path: Path) -> None:
    with running(UNUSUAL_HOST, tmp_path) as first:
        node = find_holder(tmp_path / "data")
        os.killpg(first.pid, signal.SIGSTOP)
        os.waitpid(first.pid, os.WUNTRACED)
        with sync.connect(share(tmp_path)) as db:
            assert db.strong("ledger").put("k", 2) == 2
            os.killpg(first.pid, signal.SIGKILL)
            first.wait()
            assert db.strong("ledger").put("k", 3) == 3
            assert find_holder(tmp_path / "data") == node
            libraries = Path(f"/proc/{node}/maps").read_text()
            assert not re.search("/(grpc|google|aiohttp)/", libraries)
            kill_holder(tmp_path / "data", signal.SIGTERM)
            assert db.strong("ledger").put("k", 4) == 4


def test_the_node_has_stopped_when_a_program_exits_without_closing(tmp_path: Path) -> None:
    early = "import atexit; atexit.register(lambda: ledger.put('k', 'at exit'))"
    command = [sys.executable, "-Werror", "-c", f"{early}{PRELUDE}ledger.get('k')"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=90, check=True)
    assert not (tmp_path / "data" / SOCKET).exists()
    assert done.stdout + done.stderr == b""
    with sync.connect(Embedded(tmp_path / "data")) as db:
        assert db.strong("ledger").get("k").value == "at exit"


def test_the_node_ends_with_a_killed_client_whose_child_lives_on(tmp_path: Path) -> None:
    program = "ledger.put('k', 1)\nif not os.fork(): print('ready', flush=True)\nsys.stdin.read()"
    with running(program, tmp_path) as client:
        node = find_holder(tmp_path / "data")
        client.kill()
        client.wait()
        with sync.connect(Embedded(tmp_path / "data")) as db:
            assert db.strong("ledger").get("k").value == 1
        wait_for(lambda: not is_running(node))


def test_an_asyncio_client_keeps_the_node_between_event_loops(tmp_path: Path) -> None:
    db, data = Client(share(tmp_path)), tmp_path / "data"
    assert asyncio.run(db.strong("ledger").put("k", 0)) == 1
    node, descriptors = find_holder(data), len(os.listdir("/proc/self/fd"))
    for version, run in enumerate([asyncio.run] * 8 + [uvloop.run] * 2, 2):
        assert run(db.strong("ledger").put("k", 0)) == version
        assert find_holder(data) == node
        if run is asyncio.run:  # Other threads may open a few; a leak would add one for each loop.
            assert len(os.listdir("/proc/self/fd")) < descriptors + 8
    kill_holder(data)
    assert asyncio.run(db.strong("ledger").put("k", 0)) == 12
    asyncio.run(db.close())
    assert not (data / SOCKET).exists()

    assert asyncio.run(db.strong("ledger").put("k", 0)) == 13
    node = find_holder(data)
    del db
    gc.collect()
    wait_for(lambda: not is_running(node))


def test_an_exclusive_opening_ends_the_lease_of_an_idle_client(tmp_path: Path) -> None:
    db = Client(share(tmp_path))
    asyncio.run(db.strong("ledger").put("k", 1))
    with sync.connect(Embedded(tmp_path / "data"), timeout_ms=30_000) as exclusive:
        assert exclusive.strong("ledger").increment("k") == 2
    assert asyncio.run(db.strong("ledger").get("k")).value == 2
    asyncio.run(db.close())


async def test_opening_races_with_other_openings_and_the_last_close(tmp_path: Path) -> None:
    async def count(after: asyncio.Event | None, closing: asyncio.Event) -> int:
        if after is not None:
            await after.wait()
        async with connect(share(tmp_path)) as db:
            version = await db.strong("ledger").put("k", 0)
            closing.set()
        return version

    events = [asyncio.Event() for _ in range(5)]
    together = [count(None, events[0]) for _ in range(3)]
    versions = await asyncio.gather(*together, *map(count, events, events[1:], strict=False))
    assert sorted(versions) == [*range(1, 8)]
    assert not (tmp_path / "data" / SOCKET).exists()


def test_a_node_ends_with_the_last_client_of_its_installation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with sync.connect(share(tmp_path)) as old:
        node = find_holder(tmp_path / "data")
        monkeypatch.setattr(connection, "IDENTITY", b"upgraded\n")
        with sync.connect(share(tmp_path)) as new:
            assert new.strong("ledger").put("k", 1) == 1
            assert find_holder(tmp_path / "data") == node
            old.close()
            assert new.strong("ledger").put("k", 2) == 2
            assert find_holder(tmp_path / "data") != node


def test_the_nodes_log_reaches_the_application(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    structlog.reset_defaults()
    with caplog.at_level(logging.INFO, "dynamo_node"), sync.connect(share(tmp_path)):
        assert "store opened fresh=True" in caplog.text
        with structlog.testing.capture_logs() as events:
            kill_holder(tmp_path / "data")
            wait_for(lambda: any(each.get("clean") is False for each in events))
        structlog.reset_defaults()
    assert any("was killed" in each["event"] for each in events)


def test_a_process_that_cannot_start_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = share(tmp_path)
    (tmp_path / "structlog.py").write_text("raise ImportError('half installed')")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(StorageFailed, match="half installed"), sync.connect(store):
        pass


@pytest.mark.parametrize("has_proc", [True, False])
def test_a_long_path_has_a_private_socket(
    has_proc: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_proc:
        monkeypatch.setattr(sockets, "DESCRIPTORS", tmp_path / "missing")
    store = share(tmp_path / ("é" * 100) / ("x" * 200))
    with sync.connect(store) as first, sync.connect(store) as second:
        first.table("cart").put("k", 1)
        assert second.table("cart").get("k").value == 1
        paths = store.directory, store.directory / SOCKET, store.directory / CONTROL_SOCKET
        assert [stat.S_IMODE(path.stat().st_mode) for path in paths] == [0o700, 0o600, 0o600]
        monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
        with pytest.raises(InvalidRequest, match="another user"), sync.connect(store):
            pass
    assert not (store.directory / SOCKET).exists()


@pytest.mark.parametrize("shared", [True, False])
def test_both_sides_must_share(shared: bool, tmp_path: Path) -> None:
    with (
        sync.connect(Embedded(tmp_path, shared=shared)),
        pytest.raises(DirectoryInUse, match="shared=True"),
        sync.connect(Embedded(tmp_path, shared=not shared)),
    ):
        pass
    with pytest.raises(InvalidRequest, match="True or False"):
        Embedded(tmp_path, shared="no")


def test_a_store_that_cannot_start_raises_its_error_every_time(tmp_path: Path) -> None:
    with sync.connect(share(tmp_path)):
        pass
    shutil.rmtree(tmp_path / "data/n1")
    for _ in range(2):
        with pytest.raises(InvalidRequest, match="to rebuild from"), sync.connect(share(tmp_path)):
            pass


def test_a_restart_does_not_create_a_deleted_store_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_explained() -> bool:
        with pytest.raises(Unavailable) as failed:
            cart.put("k", 1, timeout_ms=100)
        return "was deleted or moved; open" in str(failed.value)

    monkeypatch.setattr(attachment, "RESTART_PAUSE_S", 0.01)
    with sync.connect(share(tmp_path)) as db:
        cart = db.table("cart")
        shutil.rmtree(tmp_path / "data")
        wait_for(is_explained)
    assert os.listdir(tmp_path) == []


def test_deleted_sockets_lock_nobody_out(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with sync.connect(share(tmp_path)) as first:
        node = find_holder(data)
        for version, names in enumerate([[SOCKET, CONTROL_SOCKET], [SOCKET]], 1):
            for name in names:
                (data / name).unlink()
            assert find_holder(data) == node
            with sync.connect(share(tmp_path)) as second:
                assert second.strong("ledger").put("k", 0) == version
        assert stat.S_IMODE((data / CONTROL_SOCKET).stat().st_mode) == 0o600
        for name in "up.lock", SOCKET, CONTROL_SOCKET:
            (data / name).unlink()
        assert find_holder(data) != node
        assert first.strong("ledger").put("k", 0) == 3
    assert not (data / SOCKET).exists()


def test_an_idle_node_ends_when_its_directory_is_deleted(tmp_path: Path) -> None:
    db = Client(share(tmp_path))
    asyncio.run(db.tables())
    node = find_holder(tmp_path / "data")
    shutil.rmtree(tmp_path / "data")
    wait_for(lambda: not is_running(node))
    asyncio.run(db.close())
    assert os.listdir(tmp_path) == []


def test_a_store_restarts_after_a_disk_error(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    structlog.reset_defaults()
    with sync.connect(share(tmp_path)) as db:
        cart = db.table("cart")
        cart.put("before", 1)
        resource.prlimit(find_holder(tmp_path / "data"), resource.RLIMIT_FSIZE, (0, 0))
        with suppress(Unavailable):  # The outcome may be unknown.
            cart.put("after", 1)
        wait_for(lambda: re.search("store failed.*File too large", caplog.text))
        cart.put("after", 1)
        assert sorted(item.key for item in cart.scan()) == [b"after", b"before"]


def test_a_daemon_that_has_closed_its_descriptors_starts_a_node(tmp_path: Path) -> None:
    with running(DAEMON, tmp_path):
        assert "1 is ready" in read_log(tmp_path)


def run_command(data: Path, *arguments: str, status: int = 0) -> str:
    done = CliRunner().invoke(app, ["--data", str(data), *arguments])
    assert done.exit_code == status, done.output
    return done.stdout if status == 0 else done.output


def test_the_command_inspects_and_backs_up_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def inspect(backups: str) -> None:
        assert "was here" in run_command(data, "get", "ledger", "holder")
        node = json.loads(run_command(data, "--json", "status"))["nodes"]["n1"]
        assert (node["state"], node["address"]) == ("serving", "embedded")
        run_command(data, "backup", "create", str(tmp_path / backups))

    data = tmp_path / "data"
    monkeypatch.setenv("DYNAMO_SEEDS", "meant/for/a/cluster")
    with running(HOLDER, tmp_path):
        inspect("running")
    inspect("stopped")
    for backups in ("running", "stopped"):
        copy = tmp_path / f"from {backups}"
        with sync.connect(Embedded(copy, shared=True)):
            run_command(copy, "restore", str(tmp_path / backups))
        assert "was here" in run_command(copy, "get", "ledger", "holder")


def test_the_command_creates_no_store_and_ignores_no_option(tmp_path: Path) -> None:
    assert "holds no embedded store" in run_command(tmp_path / "typo", "status", status=2)
    assert "--region does not apply" in run_command(tmp_path, "--region=eu", "status", status=2)
    assert os.listdir(tmp_path) == []
