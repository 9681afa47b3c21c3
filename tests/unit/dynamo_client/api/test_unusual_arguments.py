"""Empty, huge and wrong arguments, as applications pass them on from their own users."""

import signal
import subprocess
import sys
import warnings
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pandas
import pytest
from typer.testing import CliRunner

from dynamo_client import Database, InvalidRequest, KeyTooLarge, sync
from dynamo_client.cli import app
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

NAMES = ("cart", "session", "ledger", "seats")
IMPOSSIBLE_KEYS = ("", b"", "x" * 1025, "é" * 513, "\ud800")


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds) as db:
            db.transactions.create_table("seats", change_log=True)
        yield cluster.seeds


@pytest.fixture
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        yield db


def open_table(db: sync.Database, name: str) -> Any:
    return {"ledger": db.strong, "seats": db.transactions.table}.get(name, db.table)(name)


def test_an_empty_token_is_no_token(db: sync.Database) -> None:
    seats = db.transactions.table("seats")
    for _ in range(3):
        db.transactions.write([sync.Action(seats, "paid", lambda n: (n or 0) + 1)], token="")
    assert seats.get("paid") == 3


@pytest.mark.parametrize("empty", [b"", ""], ids=repr)
@pytest.mark.parametrize("name", NAMES)
def test_an_empty_cursor_context_or_index_is_omitted(db: Any, name: str, empty: Any) -> None:
    table = open_table(db, name)
    table.put("empty", 1, context=empty)
    assert [each.value for each in table.query("empty", after=empty)] == [1]
    assert b"empty" in [each.key for each in table.scan(after=empty, index="")]
    assert any(change.key == b"empty" for change in table.watch(empty, existing=True))
    table.delete("empty", context=empty)
    assert "empty" not in table
    if name != "ledger":  # its third field is a version
        table.batch_put([("empty", 1, empty)])
        assert "empty" in table
        table.delete("empty")
    with pytest.raises(InvalidRequest, match="needs a name"):
        table.group("", db.strong("ledger"))


BYTES_PROGRAM = """
import sys
from dynamo_client import sync

with sync.connect(sys.argv[1], timeout_ms=20_000) as db:
    cart = db.table("cart")
    for table in cart, db.strong("ledger"), db.transactions.table("seats"):
        for sort_key in "ab":
            table.put("strict", 1, sort_key=sort_key, context="")
        page = table.query("strict", limit=1)
        assert len(list(page)) == len(list(table.query("strict", after=page.cursor))) == 1
    changes = cart.watch(existing=True)
    next(changes)
    cart.watch(changes.cursor)
    cart.delete("strict", context=cart.put("strict", 1))
"""


def test_a_cursor_or_context_is_never_compared_with_a_string(seeds: str) -> None:
    subprocess.run([sys.executable, "-Pbb", "-c", BYTES_PROGRAM, seeds], check=True, timeout=120)


@pytest.mark.parametrize("name", NAMES)
def test_the_command_takes_an_empty_option_as_omitted(seeds: str, name: str) -> None:
    def run(*arguments: str, input: str | None = None) -> str:
        result = CliRunner().invoke(app, ["--seeds", seeds, *arguments], input=input)
        assert result.exit_code == 0, result.output
        return result.stdout

    for value in "old", "new":
        run("put", name, "typed", value, "--context", "")
    assert run("query", name, "typed", "--after", "", "--index", "") == "\tnew\n"
    run("batch-put", name, input="key,value,context,if_version\ntyped,batched,,\n")
    assert run("get", name, "typed") == "batched\n"
    run("watch", name, "--cursor", "", "--existing", "--limit", "1")
    run("delete", name, "typed", "--context", "")
    assert "typed" not in run("scan", name, "--after", "", "--index", "")


@pytest.mark.parametrize("name", ["cart", "session", "document", "ledger"])
def test_get_and_touch_reports_an_impossible_key_as_missing(db: sync.Database, name: str) -> None:
    table = open_table(db, name)
    for key in IMPOSSIBLE_KEYS:
        assert not table.get_and_touch(key, ttl="30m")
    assert not db.session().table("session").get_and_touch("", ttl="30m")
    with pytest.raises(InvalidRequest, match="ttl"):
        table.get_and_touch("", ttl="soon")
    with pytest.raises(KeyTooLarge):
        table.delete("")


def test_logins_survive_any_cookie(db: sync.Database) -> None:
    logins = db.logins("logins")
    token = logins.start("erin")
    for cookie in *(key for key in IMPOSSIBLE_KEYS if isinstance(key, str)), "Zoë", None:
        assert logins.find(cookie) is None
        logins.end(cookie)
    with pytest.raises(InvalidRequest, match="not bytes"):
        logins.find(token.encode())
    assert logins.find(token).user == "erin"


@pytest.fixture
def resets(monkeypatch: pytest.MonkeyPatch) -> list[Database]:
    found: list[Database] = []
    monkeypatch.setattr(Database, "_reset_requests", lambda db: found.append(db))
    return found


def test_a_wrong_argument_or_a_warning_resets_nothing(resets: list[Database], db: Any) -> None:
    ledger = db.strong("ledger")
    for _ in range(20):  # a call that finds the connection busy would reset nothing anyway
        with pytest.raises(TypeError):
            db.transactions.read([(db.transactions.table("seats"), "k")], timeout_ms=Unordered(1))
        with pytest.raises(TypeError):
            ledger.get("k", timeout_ms=Unordered(1))
        with pytest.raises(ValueError, match="ambiguous"):
            ledger.put("k", 1, if_absent=Ambiguous())
    with warnings.catch_warnings(action="error"), pytest.raises(sync.IgnoredSetting):
        db.create_table("ignoring", conflict_rule="strong", sloppy=True, r=1, w=1)
    assert not resets


class Unordered(float):
    def __gt__(self, other: object) -> bool:
        raise TypeError("cannot be compared")


class Ambiguous:
    def __bool__(self) -> bool:
        raise ValueError("the truth value is ambiguous")


@pytest.mark.parametrize("forgets_arguments", [False, True])
def test_a_handlers_error_still_resets(
    resets: list[Database], db: Any, forgets_arguments: bool
) -> None:
    def handle(number: int, frame: object) -> None:
        if forgets_arguments:
            del number, frame
        else:
            signal.signal(signal.SIGUSR1, before)
        raise ValueError("out of time")

    class Signalling:
        def __bool__(self) -> bool:
            signal.raise_signal(signal.SIGUSR1)
            return False

    ledger, before = db.strong("ledger"), signal.getsignal(signal.SIGUSR1)
    try:
        for _ in range(200):  # until a call finds the connection idle
            signal.signal(signal.SIGUSR1, handle)
            with pytest.raises(ValueError, match="out of time"):
                ledger.put("k", 1, if_absent=Signalling())
            if resets:
                break
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert resets


@pytest.mark.parametrize("name", NAMES)
def test_a_huge_limit_is_no_limit(db: sync.Database, name: str) -> None:
    table = open_table(db, name)
    table.put("huge", 1)
    assert b"huge" in [each.key for each in table.scan(limit=2**64)]
    assert len(list(table.query("huge", limit=10**400))) == 1


def test_a_huge_wait_is_endless(db: sync.Database) -> None:
    with db.strong("ledger").lock("patient", wait_ms=10**400) as lock:
        assert lock.is_held


def test_a_negative_timedelta_is_named(db: sync.Database) -> None:
    with pytest.raises(InvalidRequest, match=r"-60\.0 seconds"):
        db.table("session").put("k", 1, ttl=timedelta(minutes=-1))


@pytest.mark.parametrize("name", ["cart", "session", "ledger"])
def test_a_ttl_out_of_range_fails_only_its_own_write(db: sync.Database, name: str) -> None:
    table = open_table(db, name)
    ttls = [timedelta(seconds=0.5), timedelta(hours=1), -3.0, timedelta.max, None, 60, 0]
    results = table.batch_put([(f"ends {at}", at, None, b"", ttl) for at, ttl in enumerate(ttls)])
    assert [at for at, each in enumerate(results) if isinstance(each, InvalidRequest)] == [
        0,
        2,
        3,
        6,
    ]
    assert [at for at in range(len(ttls)) if f"ends {at}" in table] == [1, 4, 5]
    (error,) = table.batch_put([("ends 0", 0, None, b"", 0.5)])
    assert isinstance(error, InvalidRequest)


def test_a_frames_index_is_no_unknown_field_of_a_batch(seeds: str, db: sync.Database) -> None:
    frame = pandas.DataFrame({"key": ["sliced"], "value": [1]}, pandas.RangeIndex(5, 6))
    for command, columns in ("batch-put", ["key", "value"]), ("batch-delete", ["key"]):
        arguments = ["--seeds", seeds, command, "session"]
        result = CliRunner().invoke(app, arguments, input=frame[columns].to_parquet())
        assert result.exit_code == 0, result.output
        assert ("sliced" in db.table("session")) == (command == "batch-put")


def test_a_table_records_a_codec_object(db: sync.Database) -> None:
    for _ in range(2):
        db.create_table("notes", codec=sync.JSON, exist_ok=True)
    assert db.table("notes").codec is sync.JSON
    with pytest.raises(InvalidRequest, match="msgpack or json or raw"):
        db.alter_table("notes", codec=sync.Codec("text", str.encode, bytes.decode))
