"""P7 with TTLs: once a client sees a value as expired, every client does.

See design/strong-tables.md#expiry-and-locks.
"""

from dataclasses import replace
from typing import Any

import pytest
from clusters.disk_cluster import DiskCluster, small
from clusters.ledger_cluster import Ledger, result_of

from dynamo.errors import Code
from dynamo.messages.kv import Failed
from dynamo.messages.strong import STRONG_PUT, STRONG_TOUCH, StrongPut, StrongTouch
from dynamo.messages.ttl import FOREVER_MS
from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import ANY_VERSION, NO_VALUE, Verdict, decode_register

LEDGER = TableId(8)
TTL_MS = 2000
KEY = b"lock"


def put(
    ledger: Ledger, at: str, value: bytes, expected: int = ANY_VERSION, ttl: int = TTL_MS
) -> Any:
    id = ledger.next_id()
    operation = ledger.operation()
    request = StrongPut(
        STRONG_PUT, id, 0, 0, LEDGER, KEY, b"", expected, value, operation, False, ttl
    )
    return ledger.ask(at, request)


def touch(ledger: Ledger, at: str, expected: int = ANY_VERSION, ttl: int = TTL_MS) -> Any:
    id = ledger.next_id()
    return ledger.ask(at, StrongTouch(STRONG_TOUCH, id, 0, 0, LEDGER, KEY, b"", expected, ttl))


def payloads(cluster: DiskCluster) -> list[bytes | None]:
    """Return the register payloads on the running owners."""
    place, found = ItemKey(register_key(cluster.place(KEY, LEDGER)[1])), []
    for machine in cluster.machines.values():
        if machine.engine is not None:
            data = machine.engine.get(place)
            assert data is not None
            found.append(decode_register(Acceptor.decoded(data).value).payload)
    return found


def test_expired_lock_can_be_taken_over() -> None:
    ledger = Ledger()
    assert result_of(put(ledger, "n1", b"alice", NO_VALUE)) == (Verdict.APPLIED, 1, None)
    assert result_of(put(ledger, "n2", b"bob", NO_VALUE)) == (Verdict.CONFLICT, 1, b"alice")
    ledger.pass_ms(TTL_MS + 1)
    assert result_of(put(ledger, "n2", b"bob", NO_VALUE)) == (Verdict.APPLIED, 3, None)
    assert result_of(put(ledger, "n1", b"alice", 1)) == (Verdict.CONFLICT, 3, b"bob")


def test_touch_extends_the_ttl_and_keeps_the_version() -> None:
    ledger = Ledger()
    put(ledger, "n1", b"alice")
    ledger.pass_ms(1000)
    assert result_of(touch(ledger, "n2", 1)) == (Verdict.APPLIED, 1, b"alice")
    assert result_of(touch(ledger, "n3", 1, ttl=1000)) == (Verdict.APPLIED, 1, b"alice"), (
        "must not shorten the TTL"
    )
    ledger.pass_ms(TTL_MS - 1000)
    assert result_of(ledger.get_item("n3", KEY)) == (Verdict.READ, 1, b"alice")
    assert result_of(touch(ledger, "n1", 2)) == (Verdict.CONFLICT, 1, b"alice")
    ledger.pass_ms(1001)
    assert result_of(touch(ledger, "n1")) == (Verdict.CONFLICT, 0, None)
    assert result_of(ledger.get_item("n2", KEY)) == (Verdict.READ, 0, None)


def test_expiry_seen_on_one_node_holds_on_all() -> None:
    ledger = Ledger()
    put(ledger, "n1", b"alice")
    ledger.set_clocks(TTL_MS)
    assert result_of(ledger.get_item("n3", KEY)) == (Verdict.READ, 0, None)
    ledger.set_clocks(0)
    assert result_of(ledger.get_item("n1", KEY)) == (Verdict.READ, 0, None)
    assert result_of(touch(ledger, "n1")) == (Verdict.CONFLICT, 0, None)
    assert result_of(put(ledger, "n2", b"bob", 1)) == (Verdict.CONFLICT, 0, None)


@pytest.mark.slow
def test_known_fast_clock_expires_nothing_early() -> None:
    ledger = Ledger()
    ledger.machines[NodeId("n3")].clock_ahead_ms = 10 * TTL_MS
    ledger.pass_ms(1000)
    put(ledger, "n1", b"alice")
    ledger.pass_ms(TTL_MS - 100)
    assert result_of(ledger.get_item("n3", KEY)) == (Verdict.READ, 1, b"alice")
    ledger.pass_ms(200)
    assert result_of(ledger.get_item("n3", KEY)) == (Verdict.READ, 0, None)


@pytest.mark.parametrize("crashed", ["", "n1", "n2", "n3"])
def test_reaper_deletes_expired_values_without_reads(crashed: str) -> None:
    config = small(3)
    timing = replace(config.timing, exchange_interval_ms=500)
    ledger = Ledger(config=replace(config, timing=timing))
    put(ledger, "n1", bytes(1000))
    ledger.change("n1", b"stays", key=b"other")
    if crashed:
        ledger.crash(crashed)
    ledger.pass_ms(TTL_MS - 1000)
    assert set(payloads(ledger)) == {bytes(1000)}
    ledger.pass_ms(2500)
    assert set(payloads(ledger)) == {None}
    up = "n2" if crashed != "n2" else "n3"
    assert result_of(ledger.get_item(up, b"other")) == (Verdict.READ, 1, b"stays")


@pytest.mark.parametrize(("ttl", "is_there"), [(0, False), (FOREVER_MS, True), (3000, True)])
def test_put_ttl_overrides_the_table_default(ttl: int, is_there: bool) -> None:
    config = small(3)
    tables = [replace(table, ttl="1s") if table.is_strong else table for table in config.tables]
    ledger = Ledger(config=replace(config, tables=tuple(tables)))
    put(ledger, "n1", b"v", ttl=ttl)
    ledger.pass_ms(500)
    assert result_of(touch(ledger, "n2", ttl=0)) == (Verdict.APPLIED, 1, b"v")
    ledger.pass_ms(1001)
    assert (result_of(ledger.get_item("n3", KEY))[2] == b"v") == is_there


def test_invalid_ttl_is_rejected() -> None:
    ledger = Ledger()
    for refused in (put(ledger, "n1", b"v", ttl=1), touch(ledger, "n1", ttl=1)):
        assert isinstance(refused, Failed)
        assert refused.code == Code.INVALID_REQUEST
    without_ttl = touch(ledger, "n1", ttl=0)
    assert without_ttl.message == "the table has no time to live; name one"
