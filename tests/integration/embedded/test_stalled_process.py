"""An embedded store reports the true outcome of a write, however long its process stalls."""

import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dynamo_client import DeadlineExceeded, OutcomeUnknown, Unavailable
from dynamo_client.sync import Database, connect
from dynamo_node import Embedded

pytestmark = pytest.mark.integration

TIMEOUT_MS = 5000
WRITES: dict[str, Callable[[Database], Any]] = {
    "plain put": lambda db: db.table("plain").put("k", 1),
    "plain batch": lambda db: db.table("plain").batch_put([("k", 1), ("l", 1)])[0],
    "exact put": lambda db: db.strong("exact").put("k", 1, if_absent=True),
    "exact batch": lambda db: db.strong("exact").batch_put([("k", 1), ("l", 1)])[0],
    "counts add": lambda db: db.table("counts").counter("k").add(),
    "orders put": lambda db: db.transactions.table("orders").put("k", 1),
    "orders transaction": lambda db: db.transact(
        lambda tx: [tx.put(db.transactions.table("orders"), key, 1) for key in "kl"]
    ),
}


@pytest.fixture
def stall(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Move all clocks past the timeout, which is what every thread sees after a stall."""
    stalls: list[int] = []
    for name, unit in (("monotonic", 1), ("time", 1), ("time_ns", 10**9), ("clock_gettime", 1)):
        read = getattr(time, name)
        monkeypatch.setattr(time, name, lambda *a, f=read, unit=unit: f(*a) + sum(stalls) * unit)
    return lambda: stalls.append(TIMEOUT_MS // 1000 + 1)


@pytest.fixture
def db(stall: object, tmp_path: Path) -> Iterator[Database]:
    with connect(Embedded(tmp_path), timeout_ms=TIMEOUT_MS) as db:
        for name, rule in (("plain", "lww"), ("exact", "strong"), ("counts", "crdt")):
            db.create_table(name, conflict_rule=rule)
        db.transactions.create_table("orders")
        yield db


def is_stored(db: Database, name: str) -> bool:
    if name == "orders":
        return db.transactions.table(name).get("k") is not None
    return (db.strong if name == "exact" else db.table)(name).get("k").found


def test_a_slow_update_function_sends_no_write(db: Database, stall: Callable[[], None]) -> None:
    for table in (db.table("plain"), db.strong("exact"), db.transactions.table("orders")):
        with pytest.raises(DeadlineExceeded) as raised:
            table.update("k", lambda _: stall() or 1)
        assert not raised.value.failure.unknown
        assert not is_stored(db, table.name)


@pytest.mark.parametrize("name", WRITES)
def test_a_write_in_flight_has_a_known_outcome(
    db: Database, stall: Callable[[], None], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    sync, once = os.fdatasync, [stall]

    def stall_in_sync(descriptor: int) -> None:
        if once:
            once.pop()()
            # Both loops now run the timers that are due, before the write completes.
            db.status()
        sync(descriptor)

    assert not is_stored(db, name.split()[0])
    monkeypatch.setattr(os, "fdatasync", stall_in_sync)
    try:
        result = WRITES[name](db)
    except Unavailable as error:
        result = error
    assert not once
    assert not isinstance(result, OutcomeUnknown)
    assert is_stored(db, name.split()[0]) == (not isinstance(result, Exception))
