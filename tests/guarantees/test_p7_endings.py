"""P7 with values that end: what one client was told to be over is over for all, whatever the clocks
of their nodes say (decision 046)."""

from dataclasses import replace
from typing import Any

import pytest
from kernel_cluster import KernelCluster, small
from test_p7_strong import Ledger, told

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
    changed = (LEDGER, KEY, b"", expected, value, ledger.operation(), False, ttl)
    ledger.hear(at, StrongPut(STRONG_PUT, id, 0, 0, *changed))
    ledger.settle()
    return ledger.answers.get(id)


def touch(ledger: Ledger, at: str, expected: int = ANY_VERSION, ttl: int = TTL_MS) -> Any:
    id = ledger.next_id()
    ledger.hear(at, StrongTouch(STRONG_TOUCH, id, 0, 0, LEDGER, KEY, b"", expected, ttl))
    ledger.settle()
    return ledger.answers.get(id)


def payloads(cluster: KernelCluster) -> list[bytes | None]:
    """What the registers of the owners that are up hold."""
    place, found = ItemKey(register_key(cluster.place(KEY, LEDGER)[1])), []
    for machine in cluster.machines.values():
        if machine.engine is not None:
            data = machine.engine.get(place)
            assert data is not None
            found.append(decode_register(Acceptor.decoded(data).value).payload)
    return found


def test_who_holds_a_lock_that_has_ended_holds_it_no_more() -> None:
    ledger = Ledger()
    assert told(put(ledger, "n1", b"alice", NO_VALUE)) == (Verdict.APPLIED, 1, None)
    assert told(put(ledger, "n2", b"bob", NO_VALUE)) == (Verdict.CONFLICT, 1, b"alice")
    ledger.pass_ms(TTL_MS + 1)
    assert told(put(ledger, "n2", b"bob", NO_VALUE)) == (Verdict.APPLIED, 3, None)
    assert told(put(ledger, "n1", b"alice", 1)) == (Verdict.CONFLICT, 3, b"bob")


def test_a_touch_lets_it_live_on_and_keeps_its_version() -> None:
    ledger = Ledger()
    put(ledger, "n1", b"alice")
    ledger.pass_ms(1000)
    assert told(touch(ledger, "n2", 1)) == (Verdict.APPLIED, 1, None)
    assert told(touch(ledger, "n3", 1, ttl=1000)) == (Verdict.APPLIED, 1, None), "never for less"
    ledger.pass_ms(TTL_MS - 1000)
    assert told(ledger.show("n3", KEY)) == (Verdict.READ, 1, b"alice")
    assert told(touch(ledger, "n1", 2)) == (Verdict.CONFLICT, 1, b"alice")
    ledger.pass_ms(1001)
    assert told(touch(ledger, "n1")) == (Verdict.CONFLICT, 0, None)
    assert told(ledger.show("n2", KEY)) == (Verdict.READ, 0, None)


def test_what_one_node_calls_ended_no_other_shows() -> None:
    ledger = Ledger()
    put(ledger, "n1", b"alice")
    ledger.machines[NodeId("n3")].clock_ahead_ms = TTL_MS
    assert told(ledger.show("n1", KEY)) == (Verdict.READ, 1, b"alice")
    assert told(ledger.show("n3", KEY)) == (Verdict.READ, 0, None)
    assert told(ledger.show("n1", KEY)) == (Verdict.READ, 0, None)
    assert told(touch(ledger, "n1")) == (Verdict.CONFLICT, 0, None)
    assert told(put(ledger, "n2", b"bob", 1)) == (Verdict.CONFLICT, 0, None)


def test_a_clock_that_is_known_to_be_ahead_ends_nothing_early() -> None:
    ledger = Ledger()
    ledger.machines[NodeId("n3")].clock_ahead_ms = 10 * TTL_MS
    ledger.pass_ms(1000)
    put(ledger, "n1", b"alice")
    ledger.pass_ms(TTL_MS - 100)
    assert told(ledger.show("n3", KEY)) == (Verdict.READ, 1, b"alice")
    ledger.pass_ms(200)
    assert told(ledger.show("n3", KEY)) == (Verdict.READ, 0, None)


@pytest.mark.parametrize("away", ["", "n1", "n2", "n3"])
def test_what_has_ended_is_deleted_though_nobody_asks(away: str) -> None:
    config = small(3)
    timing = replace(config.timing, exchange_interval_ms=500)
    ledger = Ledger(config=replace(config, timing=timing))
    put(ledger, "n1", bytes(1000))
    ledger.change("n1", b"stays", key=b"other")
    if away:
        ledger.crash(away)
    ledger.pass_ms(TTL_MS - 1000)
    assert set(payloads(ledger)) == {bytes(1000)}
    ledger.pass_ms(2500)
    assert set(payloads(ledger)) == {None}
    up = "n2" if away != "n2" else "n3"
    assert told(ledger.show(up, b"other")) == (Verdict.READ, 1, b"stays")


@pytest.mark.parametrize(("ttl", "is_there"), [(0, False), (FOREVER_MS, True), (3000, True)])
def test_the_table_says_how_long_unless_the_put_does(ttl: int, is_there: bool) -> None:
    config = small(3)
    tables = [replace(table, ttl="1s") if table.is_strong else table for table in config.tables]
    ledger = Ledger(config=replace(config, tables=tuple(tables)))
    put(ledger, "n1", b"v", ttl=ttl)
    ledger.pass_ms(500)
    assert told(touch(ledger, "n2", ttl=0)) == (Verdict.APPLIED, 1, None)
    ledger.pass_ms(1001)
    assert (told(ledger.show("n3", KEY))[2] == b"v") == is_there


def test_no_value_lives_so_long() -> None:
    ledger = Ledger()
    for refused in (put(ledger, "n1", b"v", ttl=1), touch(ledger, "n1", ttl=1)):
        assert isinstance(refused, Failed)
        assert refused.code == Code.INVALID_REQUEST
    unsaid = touch(ledger, "n1", ttl=0)
    assert unsaid.message == "the table has no time to live; name one"
