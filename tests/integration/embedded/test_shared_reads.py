"""A shared store's clients read its node's recent answers from shared memory."""

import asyncio
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
from processes.web_server import find_holder, kill_holder, wait_for
from programs import linux_calls

from dynamo_client import Unavailable, UnknownTable, connect, sync, sync_backups
from dynamo_node import Embedded
from dynamo_node.embedded.shared import answers, attachment
from dynamo_node.embedded.shared.answers import AnswerReader

pytestmark = [
    pytest.mark.slow,
    pytest.mark.integration,
    pytest.mark.skipif(sys.platform != "linux", reason="needs memfd"),
]
PATIENT = {"timeout_ms": 30_000, "connect_timeout_ms": 30_000}


def share(directory: Path) -> Embedded:
    return Embedded(directory, shared=True, initial_partitions=4)


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with sync.connect(share(directory := tmp_path_factory.mktemp("data")), **PATIENT):
        yield directory


@pytest.fixture
def db(data: Path) -> Iterator[sync.Database]:
    with sync.connect(share(data), **PATIENT) as opened:
        yield opened


@pytest.fixture
def hits(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The keys that were read from the memory."""
    keys, confirm = list[bytes](), AnswerReader._confirm
    monkeypatch.setattr(AnswerReader, "_confirm", lambda it, k: confirm(it, k) or keys.append(k))
    return keys


def warm(read: Callable[[], object], hits: list[bytes], count: int = 1) -> None:
    """Repeat a read until it finds `count` items in the memory."""

    def is_warm() -> bool:
        hits.clear()
        read()
        return len(hits) >= count

    wait_for(is_warm)


async def read_until_published(table: Any, expected: object, hits: list[bytes]) -> None:
    hits.clear()
    async with asyncio.timeout(60):
        while not hits:
            assert (await table.get("k")).value == expected


@contextmanager
def stop_node(directory: Path) -> Iterator[None]:
    os.kill(node := find_holder(directory), signal.SIGSTOP)
    try:
        wait_for(lambda: ") T" in Path(f"/proc/{node}/stat").read_text())
        yield
    finally:
        os.kill(node, signal.SIGCONT)


def test_every_kind_is_read_without_the_node(
    db: sync.Database, data: Path, hits: list[bytes]
) -> None:
    def read() -> list[Any]:
        singles = [each.get("one").value for each in (session, ledger)]
        batches = [[it.get() for it in each.batch_get(["a", "none"])] for each in (session, ledger)]
        return [*singles, *batches, mapping.get("k"), counter.get()]

    session, ledger, mapping = db.table("session"), db.strong("ledger"), db.mapping("kinds")
    counter = db.table("document").counter("k")
    for table in session, ledger:
        table.put("one", 1, ttl="1h")
        table.put("a", 2)
    mapping["k"] = 3
    counter.add(4)
    warm(read, hits, 8)
    with stop_node(data):
        assert read() == [1, 1, [2, None], [2, None], 3, 4]


@pytest.mark.parametrize("seed", [1, 2])
def test_reads_match_a_model(seed: int, db: sync.Database, data: Path, hits: list[bytes]) -> None:
    def create(name: str) -> None:
        if name.startswith("accounts"):
            writer.transactions.create_table(name)
        else:
            writer.create_table(name, conflict_rule=name.partition("_")[0])
        db.tables()

    def open_table(client: sync.Database, name: str) -> Any:
        if name.startswith("accounts"):
            return client.transactions.table(name)
        return (client.strong if name.startswith("strong") else client.table)(name)

    random, keys = Random(seed), list("abcd")
    models = {f"{kind}_{seed}": dict[str, int]() for kind in ("lww", "strong", "accounts")}
    with sync.connect(share(data), **PATIENT) as writer:
        for name in models:
            create(name)
        for step in range(120):
            name, key = random.choice([*models]), random.choice(keys)
            model, table, draw = models[name], open_table(writer, name), random.random()
            is_transactional = name.startswith("accounts")
            if draw < 0.2:
                table.delete(key)
                model.pop(key, None)
            elif draw < 0.6 or is_transactional:
                table.put(key, step)
                model[key] = step
            elif draw < 0.9:
                written = dict.fromkeys(random.sample(keys, 2), step)
                table.batch_put(written.items())
                model.update(written)
            else:
                old = open_table(db, name)
                writer.drop_table(name)
                with pytest.raises(UnknownTable):
                    old.get(key)
                create(name)
                model.clear()
            table, expected = open_table(db, name), [model.get(each) for each in keys]
            for _ in range(2):
                if is_transactional:
                    assert [table.get(each) for each in keys] == expected
                elif random.random() < 0.5:
                    assert [table.get(each).get() for each in keys] == expected
                else:
                    assert [item.get() for item in table.batch_get(keys)] == expected
    assert len(hits) > 200


def test_values_expire_while_the_node_is_stopped(
    db: sync.Database, data: Path, hits: list[bytes]
) -> None:
    def publish() -> bool:
        for table in session, ledger:
            table.put("brief", 1, ttl="2s")
        hits.clear()
        return all(table.get("brief") for table in (session, ledger) * 4) and len({*hits}) == 2

    session, ledger = db.table("session"), db.strong("ledger")
    wait_for(publish)
    written_ms = time.time() * 1000
    with stop_node(data):
        # Expiry uses the client's estimate, which may be 500 ms behind `time_ms`.
        wait_for(lambda: db.time_ms() > written_ms + 2600)
        with suppress(Unavailable):
            assert not session.get("brief", timeout_ms=50)
        with pytest.raises(Unavailable):
            ledger.get("brief", timeout_ms=50)
    wait_for(lambda: not (session.get("brief") or ledger.get("brief")))


def test_a_reopened_store_publishes_a_large_batch(tmp_path: Path, hits: list[bytes]) -> None:
    keys = [f"k{each}" for each in range(300)]
    with sync.connect(Embedded(tmp_path, initial_partitions=4), **PATIENT) as db:
        db.strong("ledger").batch_put([(key, key) for key in keys])
    with sync.connect(share(tmp_path), **PATIENT) as db:
        ledger = db.strong("ledger")
        warm(lambda: ledger.batch_get(keys), hits, 290)  # Keys may share a slot.
        ledger.put("k7", "new")
        values = [item.value for item in ledger.batch_get(keys)]
    assert values == [*keys[:7], "new", *keys[8:]]


async def test_a_client_that_has_not_heard_of_an_epoch_gets_no_old_answer(
    db: sync.Database, data: Path, hits: list[bytes]
) -> None:
    db.create_table("dropped", conflict_rule="strong")
    async with connect(share(data), **PATIENT) as reader:
        table = reader.strong("dropped")
        version = await table.put("k", 1)
        await read_until_published(table, 1, hits)
        sync_backups.mark_restored(db)  # This blocks the loop of `reader`.
        assert (await table.get("k")).version > version
        await read_until_published(table, 1, hits)
        db.drop_table("dropped")
        with pytest.raises(UnknownTable):
            await table.get("k")


def test_a_rate_limit_sees_every_read(db: sync.Database, data: Path, hits: list[bytes]) -> None:
    cart = db.table("cart")
    warm(lambda: cart.get("limited"), hits)
    db.security.limit_table("cart", 1000)
    hits.clear()
    try:
        assert not any(cart.get("limited") for _ in range(5))
        assert not hits
    finally:
        db.security.limit_table("cart", None)
    warm(lambda: cart.get("limited"), hits)


def test_reads_are_counted(db: sync.Database, data: Path, hits: list[bytes]) -> None:
    with sync.connect(share(data), **PATIENT) as reader:
        catalog = reader.table("catalog")
        assert not any(catalog.get("hot") for _ in range(10_000))
    assert len(hits) > 5000
    wait_for(lambda: [it["key"] for it in db.status()["nodes"]["n1"]["hottest"][:1]] == [b"hot"])
    assert "catalog" in db.load_report(seconds=60, wait_s=None).tables


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_keeps_none_of_the_memory(db: sync.Database, hits: list[bytes]) -> None:
    warm(lambda: db.table("cart").get("k"), hits)
    assert "dynamo-answers" in Path("/proc/self/maps").read_text()
    if not (child := os.fork()):
        try:
            links = [os.path.realpath(each) for each in Path("/proc/self/fd").iterdir()]
            os._exit("dynamo-answers" in f"{links} {Path('/proc/self/maps').read_text()}")
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    warm(lambda: db.table("cart").get("k"), hits)


def test_a_client_of_another_format_sends_requests(
    data: Path, hits: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attachment, "FORMAT", "0")
    with sync.connect(share(data), **PATIENT) as db:
        db.strong("ledger").put("other", 1)
        assert [db.strong("ledger").get("other").value for _ in range(5)] == [1] * 5
    assert not hits


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
async def test_the_answers_of_an_ended_node_hide_no_later_write(
    number: int, tmp_path: Path, hits: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(answers, "REPORT_S", 3600)  # A failed report would reveal the end too.
    async with connect(share(tmp_path), **PATIENT) as db:
        ledger = db.strong("ledger")
        await ledger.put("k", "old")
        await read_until_published(ledger, "old", hits)
        kill_holder(tmp_path, number)  # This blocks the loop of `db`, which notices nothing.
        with sync.connect(Embedded(tmp_path), **PATIENT) as exclusive:
            exclusive.strong("ledger").put("k", "new")
        await read_until_published(ledger, "new", hits)


def test_a_stopped_node_does_not_answer_for_a_replaced_directory(
    tmp_path: Path, hits: list[bytes]
) -> None:
    def is_declined() -> bool:
        with suppress(Unavailable):
            return not ledger.get("k", timeout_ms=50)
        return True

    with sync.connect(share(data := tmp_path / "data"), **PATIENT) as db:
        ledger = db.strong("ledger")
        ledger.put("k", 1)
        warm(lambda: ledger.get("k"), hits)
        with stop_node(data):
            data.rename(tmp_path / "old")
            shutil.copytree(tmp_path / "old", data, ignore=shutil.ignore_patterns("*.sock"))
            hits.clear()
            wait_for(is_declined)
            assert len(hits) < 20
            shutil.rmtree(data)
            (tmp_path / "old").rename(data)


def test_a_node_without_memfd_answers_requests(
    tmp_path: Path, hits: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sitecustomize.py").write_text("from linux_calls import *; forbid('memfd_create')")
    shutil.copy(linux_calls.__file__, tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with sync.connect(share(tmp_path / "data"), **PATIENT) as db:
        db.strong("ledger").put("k", 1)
        assert [db.strong("ledger").get("k").value for _ in range(5)] == [1] * 5
    assert not hits
