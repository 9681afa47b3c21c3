"""The embedded store: `connect(Embedded(directory))`."""

import asyncio
import logging
import os
import pickle
import shutil
import signal
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO

import pytest
import structlog
import uvloop
from processes.cluster_process import ClusterProcess, run

from dynamo.config import ConfigError, SecurityConfig
from dynamo.errors import StorageFailed
from dynamo.storage.engine import SEGMENTS_MAX
from dynamo.storage.files import OsFiles
from dynamo_client import (
    Client,
    CorruptData,
    InvalidRequest,
    Tls,
    Unavailable,
    connect,
    sync,
    sync_backups,
)
from dynamo_node import DirectoryInUse, Embedded, ThreadedCluster
from dynamo_node.config.loader import load
from dynamo_node.config.renderer import render
from dynamo_node.local.cluster_directory import LOCK
from dynamo_node.local.secure import root_files

pytestmark = pytest.mark.slow

DISK_BYTES_MAX = 10_000_000
PRELUDE = """
import os, sys
from dynamo_client import sync
from dynamo_node import DirectoryInUse, Embedded
db = sync.Client(Embedded(sys.argv[1]), timeout_ms=20_000, connect_timeout_ms=20_000)
"""


@contextmanager
def running(program: str, directory: Path) -> Iterator[tuple[subprocess.Popen[str], IO[str]]]:
    command = [sys.executable, "-c", PRELUDE + program, str(directory)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdout is not None
        try:
            yield process, process.stdout
        finally:
            process.kill()


def measure_bytes(directory: Path) -> int:
    return sum(file.stat().st_size for file in directory.rglob("*"))


def write_every_kind(db: sync.Database) -> None:
    db.table("cart").put("alice", ["tea"])
    db.table("session").put("alice", 1, ttl="1h")
    db.table("document").counter("likes").add(3)
    db.create_table("stock", conflict_rule="strong")
    db.strong("stock").put("tea", 7, if_absent=True)
    indexes = (sync.Index("by-city", partition="city"),)
    users = db.transactions.table(db.transactions.create_table("users", indexes=indexes))
    accounts = db.transactions.table(db.transactions.create_table("accounts"))

    def register(transaction: sync.Transaction) -> None:
        transaction.put(users, "alice", {"city": "Oslo"})
        transaction.put(accounts, "alice", 5)

    db.transact(register)


def check_every_kind(db: sync.Database) -> None:
    assert db.table("cart").get("alice").value == ["tea"]
    assert db.table("session").get("alice").value == 1
    assert db.table("document").counter("likes").get() == 3
    assert db.strong("stock").get("tea").value == 7
    assert db.transactions.table("accounts").get("alice") == 5
    found = db.transactions.table("users").query_index("by-city", "Oslo")
    assert [record.value for record in found] == [{"city": "Oslo"}]


def test_every_kind_of_table_survives_reopening_moving_and_a_backup(tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path / "a/b")) as db:
        write_every_kind(db)
        sync_backups.create_backup(db, str(tmp_path / "backups"))
    with sync.connect(Embedded((tmp_path / "a/b").rename(tmp_path / "moved"))) as db:
        check_every_kind(db)
    with sync.connect(Embedded(tmp_path / "restored")) as db:
        sync_backups.restore(db, str(tmp_path / "backups"))
        check_every_kind(db)


def test_a_copied_directory_issues_no_version_twice_once_it_is_marked(tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path / "store")) as db:
        write_every_kind(db)
    shutil.copytree(tmp_path / "store", tmp_path / "copy")
    with sync.connect(Embedded(tmp_path / "store")) as db:
        lost = db.strong("stock").put("tea", 6)
    with sync.connect(Embedded(tmp_path / "copy"), timeout_ms=20_000) as db:
        sync_backups.mark_restored(db)
        assert db.transactions.describe_table("users").generation == 1, "the index was rebuilt"
        check_every_kind(db)
        assert db.strong("stock").put("tea", 5) > lost


@pytest.mark.parametrize("run_loop", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_connections_of_one_process_share_the_store(
    run_loop: Callable[..., None], tmp_path: Path
) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "data")
    lazy = pickle.loads(pickle.dumps(Client(Embedded(tmp_path / "data"))))

    async def use() -> None:
        async with connect(Embedded(tmp_path / "link")) as first:
            await first.table("cart").put("k", 1)
            with sync.connect(Embedded(tmp_path / "data")) as second:
                second.create_table("notes")
                second.table("notes").put("k", bytes(900_000))
            assert (await first.table("notes").get("k")).value == bytes(900_000)
            await lazy.table("notes").put("lazy", 1)
        assert (await lazy.table("notes").get("lazy")).value == 1

    before = set(threading.enumerate())
    run_loop(use())
    for thread in set(threading.enumerate()) - before:
        thread.join(20)
        assert not thread.is_alive(), thread.name


async def test_a_cancelled_opening_releases_the_directory(tmp_path: Path) -> None:
    opening = asyncio.create_task(connect(Embedded(tmp_path)).__aenter__())
    await asyncio.sleep(0)
    opening.cancel()
    async with connect(Embedded(tmp_path)) as db:
        await db.table("cart").put("k", 1)
    assert opening.cancelled()
    OsFiles(str(tmp_path / "n1")).release()


@pytest.mark.rotating
@pytest.mark.parametrize("nodes", [0, 1], ids=["Embedded", "ThreadedCluster"])
def test_a_nearly_empty_store_stays_small(nodes: int, tmp_path: Path) -> None:
    @contextmanager
    def reopen() -> Iterator[sync.Database]:
        with (
            ThreadedCluster(1, tmp_path) if nodes else nullcontext() as cluster,
            sync.connect(cluster.seeds if cluster else Embedded(tmp_path)) as db,
        ):
            yield db

    for _ in range(SEGMENTS_MAX + 4):
        with reopen() as db:
            for _ in range(15):
                db.table("session").put("one item", os.urandom(100_000))
        assert measure_bytes(tmp_path) < DISK_BYTES_MAX


def test_the_history_of_a_strong_item_stays_small_and_can_be_watched(tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path)) as db:
        ledger = db.strong("ledger")
        for _ in range(400):
            ledger.put("one item", os.urandom(40_000))
    assert measure_bytes(tmp_path) < DISK_BYTES_MAX
    with sync.connect(Embedded(tmp_path)) as db:
        changes = db.strong("ledger").watch()
        changes.begin()
        db.strong("ledger").put("large", bytes(1_048_000))
        assert next(changes).key == b"large"


WRITER = """
for _ in range(int(input())):
    if pid := os.fork():  # saves the imports of a new process
        print("killed by", -os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
        continue
    count = db.strong("ledger").update("count", lambda count: (count or 0) + 1).value
    db.table("cart").put(str(count), count)
    os.kill(os.getpid(), 9)
"""


@pytest.mark.integration
def test_acknowledged_writes_survive_kills_and_the_log_stays_small(tmp_path: Path) -> None:
    kills = 3 * SEGMENTS_MAX
    with running(WRITER, tmp_path) as (process, _):
        assert process.communicate(f"{kills}\n", 120)[0] == f"killed by {signal.SIGKILL}\n" * kills
    assert measure_bytes(tmp_path) < DISK_BYTES_MAX
    with sync.connect(Embedded(tmp_path)) as db:
        assert db.strong("ledger").get("count").value == kills
        assert sorted(item.value for item in db.table("cart").scan()) == [*range(1, kills + 1)]


FORKER = """
cart = db.table("cart")
cart.put("parent", 1)
if not (pid := os.fork()):
    try:
        cart.put("child", 1)
    except DirectoryInUse as error:
        print(error, flush=True)
    sys.exit()
os.waitpid(pid, 0)
cart.put("after the child", 1)
if not os.fork():
    print("ready", flush=True)
    sys.stdin.read(1)
    sys.exit()
os.wait()
"""


@pytest.mark.integration
def test_other_processes_are_refused_until_the_holder_ends(tmp_path: Path) -> None:
    with running(FORKER, tmp_path) as (process, output):
        refusal = f"{tmp_path} is in use by another process (pid {process.pid})"
        assert output.readline().startswith(f"{tmp_path} was open when this process was forked")
        assert output.readline() == "ready\n"
        with pytest.raises(DirectoryInUse) as refused, sync.connect(Embedded(tmp_path)):
            pass
        assert str(refused.value).startswith(refusal)
        process.kill()
        process.wait()
        with sync.connect(Embedded(tmp_path)) as db:  # although its child still lives
            keys = sorted(item.key for item in db.table("cart").scan())
        assert keys == [b"after the child", b"parent"]
        process.communicate("\n", 60)


@pytest.mark.integration
def test_a_program_is_silent_and_can_close_at_exit(tmp_path: Path) -> None:
    program = """
import atexit
atexit.register(db.close)
atexit.register(db.table("cart").put, "last", 1)
db.table("cart").put("first", 1)
"""
    command = [sys.executable, "-W", "error", "-c", PRELUDE + program, str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    with sync.connect(Embedded(tmp_path)) as db:
        assert db.table("cart").get("last").value == 1


@pytest.mark.integration
def test_green_threads_are_refused(tmp_path: Path) -> None:
    program = f"from gevent import monkey; monkey.patch_all(){PRELUDE}db.tables()"
    command = [sys.executable, "-c", program, str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert "InvalidRequest: an embedded store needs real threads" in done.stderr


def describe_sockets() -> dict[str, tuple[int, object]]:
    """Return the family and address of each socket of this process, by inode."""
    found = {}
    for entry in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            if (target := os.readlink(entry)).startswith("socket:"):
                with socket.socket(fileno=os.dup(int(entry.name))) as copy:
                    found[target] = copy.family, copy.getsockname()
    return found


def test_other_users_have_no_way_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("DYNAMO_TLS_CA", "DYNAMO_ACCESS_KEY", "DYNAMO_REGIONS"):
        monkeypatch.setenv(name, "meant-for-a-cluster")
    tmp_path.chmod(0o777)
    before = describe_sockets()
    with sync.connect(Embedded(tmp_path)) as db:
        write_every_kind(db)
        new = {kind for inode, kind in describe_sockets().items() if inode not in before}
    assert new == {(socket.AF_UNIX, "")}, "only socket pairs, which have no address"
    assert stat.S_IMODE(tmp_path.stat().st_mode) == 0o700
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    assert "belongs to another user" in refuse(tmp_path)


def refuse(directory: Path) -> str:
    with pytest.raises(InvalidRequest) as refused, sync.connect(Embedded(directory)):
        pass
    return str(refused.value)


def test_mistakes_are_explained_and_change_nothing(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("mine")
    tmp_path.chmod(0o755)
    assert "holds notes.txt but no embedded store" in refuse(tmp_path)
    assert "is a file" in refuse(tmp_path / "notes.txt")
    assert (os.listdir(tmp_path), stat.S_IMODE(tmp_path.stat().st_mode)) == (["notes.txt"], 0o755)
    with pytest.raises(StorageFailed), sync.connect(Embedded(tmp_path / "notes.txt/data")):
        pass
    for path in ("", None, b"data", "a\0"):
        with pytest.raises(InvalidRequest, match="not a directory's path"):
            Embedded(path)
    with pytest.raises(InvalidRequest, match="temporary directory"):
        Embedded(":memory:")
    assert "not valid UTF-8" in refuse(tmp_path / "\udcff")
    (tmp_path / "unwritable" / LOCK).mkdir(parents=True)  # root would ignore a mode
    with pytest.raises(StorageFailed, match="writable") as refused:
        refuse(tmp_path / "unwritable")
    assert not isinstance(refused.value, DirectoryInUse)
    for seed in ("./data", tmp_path):
        with pytest.raises(InvalidRequest, match=r"Embedded\(DIRECTORY\)"):
            connect(seed)
    with pytest.raises(InvalidRequest, match="the only seed"):
        connect(Embedded(tmp_path), "127.0.0.1:1")
    for option in ({"tls": Tls("ca")}, {"access_key": "a:b"}, {"regions": "eu"}):
        with pytest.raises(InvalidRequest, match="an embedded store has no"):
            connect(Embedded(tmp_path), **option)


def test_settings_that_cannot_apply_are_refused(tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path)):
        config = load(tmp_path / "cluster.yml")
    for name, value in (("workers", 2), ("durability", "memory")):
        changed = replace(config, nodes=(replace(config.nodes[0], **{name: value}),))
        (tmp_path / "cluster.yml").write_text(render(changed))
        assert f"sets {name}" in refuse(tmp_path)
    (tmp_path / "cluster.yml").write_text(render(config))
    shutil.rmtree(tmp_path / "n1")
    assert "nothing to rebuild from" in refuse(tmp_path)


def test_a_volume_below_the_reserve_names_the_setting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    structlog.reset_defaults()
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: 100 << 20)
    with sync.connect(Embedded(tmp_path)) as db, pytest.raises(Unavailable):
        db.table("cart").put("k", 1, timeout_ms=200)
    assert "256 MiB are free; make room, or lower disk_reserve_bytes" in caplog.text
    file = tmp_path / "cluster.yml"
    file.write_text(file.read_text().replace("{watch_", "{disk_reserve_bytes: 20000000, watch_"))
    with sync.connect(Embedded(tmp_path)) as db:
        db.table("cart").put("k", 1)
        assert db.table("cart").get("k").value == 1


def test_a_failed_disk_stops_the_store_until_it_is_reopened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise StorageFailed("the cable is loose")

    structlog.reset_defaults()
    with sync.connect(Embedded(tmp_path)) as db:
        db.table("cart").put("kept", 1)
        with monkeypatch.context() as broken:
            broken.setattr(OsFiles, "pwrite", fail)
            with pytest.raises(Unavailable):
                db.table("cart").put("refused", 1, timeout_ms=500)
        with sync.connect(Embedded(tmp_path)) as again:
            assert again.table("cart").get("kept").value == 1
    errors = [each.getMessage() for each in caplog.records if each.levelno == logging.ERROR]
    assert any("the cable is loose" in error for error in errors)


@pytest.mark.parametrize("first", ["write", "open"])
def test_a_directory_that_is_replaced_while_open_loses_no_write(first: str, tmp_path: Path) -> None:
    data, copy = tmp_path / "data", tmp_path / "copy"
    with sync.connect(Embedded(copy)) as db:
        db.table("cart").put("copied", 1)
    with sync.connect(Embedded(data)) as db:
        cart = db.table("cart")
        cart.put("deleted", 1)
        shutil.rmtree(data)
        shutil.copytree(copy, data)
        if first == "write":
            with pytest.raises(Unavailable):
                cart.put("refused", 1, timeout_ms=300)
        with sync.connect(Embedded(data)) as again:
            assert [item.key for item in again.table("cart").scan()] == [b"copied"]
            again.table("cart").put("new", 1)
        with pytest.raises(Unavailable, match="deleted, moved or replaced"):
            cart.get("deleted", timeout_ms=3000)
    with sync.connect(Embedded(data)) as db:
        assert sorted(item.key for item in db.table("cart").scan()) == [b"copied", b"new"]


@pytest.mark.integration
async def test_damage_is_reported_and_can_be_salvaged(tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path)) as db:
        write_every_kind(db)
        db.table("cart").put("victim", b"a value that the disk damages")
    table = tmp_path / "n1/table/data.mdb"
    table.write_bytes(table.read_bytes().replace(b"the disk damages", b"THE DISK DAMAGES"))
    (tmp_path / "n1/damaged").write_text("as if a read had failed\n")
    for _ in range(2):
        with pytest.raises(CorruptData, match="recover"), sync.connect(Embedded(tmp_path)):
            pass
    await run(sys.executable, "-P", "-m", "dynamo_node", "recover", str(tmp_path))
    with sync.connect(Embedded(tmp_path)) as db:
        check_every_kind(db)


@pytest.mark.integration
async def test_a_store_grows_to_three_replicas_of_everything(tmp_path: Path) -> None:
    """The tutorial's test does the same without --secure."""
    cluster = ClusterProcess(tmp_path / "data", 3, "--grow", "--no-restart", "--secure")
    with sync.connect(Embedded(cluster.data)) as db:
        write_every_kind(db)
    async with cluster:
        tls = root_files(cluster.data)
        with sync.connect(cluster.seeds, tls=tls) as db:
            tables = db.tables()
        assert {"tx-catalog", "tx.users", "tx-index.users", "stock", "cart"} <= tables.keys()
        sizes = {(each["n"], each["r"], each["w"], each["settling"]) for each in tables.values()}
        assert sizes == {(3, 2, 2, False)}
        cluster.kill("n1")
        with sync.connect(cluster.seeds, tls=tls) as db:
            check_every_kind(db)
            db.transact(
                lambda transaction: transaction.put(db.transactions.table("accounts"), "bob", 1)
            )
    assert "belongs to a cluster of 3" in refuse(cluster.data)
    config = load(cluster.data / "cluster.yml")
    alone = replace(config, nodes=config.nodes[:1], tables=())  # as if the others had used --join
    (cluster.data / "cluster.yml").write_text(render(alone))
    assert "sets security.tls" in refuse(cluster.data)
    security = SecurityConfig(encryption_key_file=config.security.encryption_key_file)
    (cluster.data / "cluster.yml").write_text(render(replace(alone, security=security)))
    assert "belongs to a cluster of 3" in refuse(cluster.data)


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 1)])
def test_a_local_cluster_names_a_wrong_node_count(before: int, after: int, tmp_path: Path) -> None:
    with ThreadedCluster(before, tmp_path):
        names = sorted(os.listdir(tmp_path))
    wrong = rf"holds a cluster of {before} \(.*\), not of {after}"
    with pytest.raises(ConfigError, match=wrong), ThreadedCluster(after, tmp_path):
        pass
    assert sorted(os.listdir(tmp_path)) == names
