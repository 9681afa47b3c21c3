"""Every short history of one item meets the specification. Run with `-s` for the state counts."""

import pytest
from scenarios.short_histories import registers
from scenarios.short_histories.records import Bounds, RecordHistories
from scenarios.short_histories.search import search

from dynamo.coordination.writes import touch
from dynamo.coordination.writes.building import repeats, ttl
from dynamo.records import expiry, reaping, record, touch_scope
from dynamo.records.idempotency import is_keyed
from dynamo.strong import receipts, register

pytestmark = pytest.mark.slow

KINDS = "siblings", "lww", "set", "counter", "register"
TIMES_MS = 25, 45, 55
"""After each, one more step is possible on only the faster or only the slower clock."""
PACKED, KEYED = (False,), (True,)

SMALL = {
    "one write": (Bounds(7, writes=1, times_ms=TIMES_MS, skew=True, fallback=True), "touch"),
    "upgrade": (Bounds(7, writes=1, old_merges=True), "touch"),
    "two writes": (Bounds(5, touches=0, keys=PACKED), "reap"),
    "two keys": (Bounds(4, keys=KEYED), "touch"),
    "fences": (
        Bounds(5, retries=0, times_ms=(), keys=PACKED, fences=True, collection=True),
        "fence",
    ),
    "collection": (Bounds(7, times_ms=(), keys=PACKED, collection=True), "collect"),
    "pruning": (Bounds(5, times_ms=(), skew=True, operations_max=0), "merge"),
    "late touch": (Bounds(5, retries=0, touches=0, keys=PACKED, late_touch=True), "deliver"),
    "hedges": (Bounds(5, times_ms=(), skew=True, operations_max=0, hedged=True), "send"),
}
"""The bounds, and a step that they must reach."""
LARGE = {
    "one write": Bounds(8, writes=1, retries=2, times_ms=TIMES_MS, skew=True, fallback=True),
    "three owners": Bounds(7, owners=3, writes=1, retries=2, old_merges=True),
    "two writes": Bounds(5),
    "skew": Bounds(4, times_ms=(25, 55), skew=True, fallback=True),
    "three writes": Bounds(4, writes=3, times_ms=(), skew=True),
    "fences": Bounds(5, times_ms=(), fences=True, collection=True),
    "collection": Bounds(8, writes=1, retries=2, fallback=True, collection=True),
    "pruning": Bounds(5, skew=True, operations_max=0),
    "late touch": Bounds(6, owners=1, writes=3, touches=0, keys=PACKED, skew=True, late_touch=True),
    "hedges": Bounds(6, keys=PACKED, touches=0, operations_max=0, hedged=True),
}


def run(kind, bounds, monkeypatch):
    """Below the usual numbers of ids, a few writes are enough to prune them."""
    if kind == "strong":
        for name in "REMEMBERED_MIN", "RETRIED_MAX":
            monkeypatch.setattr(register, name, bounds.remembered)
        for name in "RECEIPTS_MIN", "RECEIPTS_MAX":
            monkeypatch.setattr(receipts, name, bounds.remembered)
    elif not bounds.operations_max:
        monkeypatch.setattr(record, "OPERATIONS_MIN", 0)
        if not bounds.hedged:
            monkeypatch.setattr(record, "RETRIED_MS", 0)
    is_strong = kind == "strong"
    found = search(
        registers.RegisterHistories(bounds) if is_strong else RecordHistories(kind, bounds)
    )
    print(f"{kind}: {found.states} states")
    return found


@pytest.mark.parametrize("name", SMALL)
@pytest.mark.parametrize("kind", KINDS)
def test_short_record_histories(kind, name, monkeypatch):
    bounds, step = SMALL[name]
    found = run(kind, bounds, monkeypatch)
    assert not found.problem, found.problem
    assert step in found.steps or (kind, step) == ("register", "collect")  # it has no deletes


def test_folding_a_counter_shortens_no_lifetime(monkeypatch):
    found = run("counter", Bounds(5, owners=1, writes=3, retries=0, keys=PACKED), monkeypatch)
    assert not found.problem, found.problem
    assert "confirm" in found.steps


@pytest.mark.parametrize("remembered", [1, 8])
def test_short_register_histories(remembered, monkeypatch):
    found = run("strong", registers.Bounds(6, 2, remembered), monkeypatch)
    assert not found.problem, found.problem
    assert found.steps >= {"increment", "send", "fence", "touch", "expire", "collect"}


@pytest.mark.parametrize("remembered", [1, 8])
def test_short_histories_of_edits(remembered, monkeypatch):
    found = run("strong", registers.Bounds(4, 3, remembered, edits=True), monkeypatch)
    assert not found.problem, found.problem
    assert found.steps >= {"pop", "retime", "extend", "send", "fence", "touch", "expire", "collect"}


@pytest.mark.long
@pytest.mark.parametrize("name", LARGE)
@pytest.mark.parametrize("kind", KINDS)
def test_longer_record_histories(kind, name, monkeypatch):
    found = run(kind, LARGE[name], monkeypatch)
    assert not found.problem, found.problem


@pytest.mark.long
@pytest.mark.parametrize("remembered", [1, 8])
def test_longer_register_histories(remembered, monkeypatch):
    found = run("strong", registers.Bounds(5, 3, remembered), monkeypatch)
    assert not found.problem, found.problem


def name_only_whole_values(stored):
    operations = tuple(value.operation for value in record.siblings(stored))
    return record.CausalContext(stored.history, record.highest_stamp(stored), operations)


BUGS = {
    "attempts expire separately": (expiry, "list_write_expiries", lambda stored: stored.expiries),
    "an unseen write is reaped": (reaping, "select_seen", lambda _, expired, *rest: expired),
    "a non-owner restarts the TTL": (ttl, "measure_elapsed_ms", lambda _: 0),
    "a context omits stripped values": (record, "reader_context", name_only_whole_values),
    "a fence loses the watermark": (repeats, "_may_be_collected", lambda *_: False),
    "a beaten attempt stays": (record, "_is_later_write", lambda *_: False),
    "any acknowledgement confirms a copy": (touch, "confirms_copy", lambda *_: True),
    "a touch ignores its stamp": (touch_scope, "_has_newer", lambda *_: False),
    "a touch skips newer values": (touch_scope, "find_unconfirmed", lambda *_: b""),
    "a confirmation covers any value": (
        touch_scope,
        "limit_extension",
        lambda _, whole, *rest: whole,
    ),
    "only keys are marked": (repeats, "needs_mark", lambda put: is_keyed(put.request.operation)),
}


@pytest.mark.parametrize(
    ("bug", "kind", "name"),
    [
        ("attempts expire separately", "siblings", "one write"),
        ("an unseen write is reaped", "lww", "one write"),
        ("a non-owner restarts the TTL", "siblings", "one write"),
        ("a context omits stripped values", "siblings", "two writes"),
        ("a fence loses the watermark", "siblings", "fences"),
        ("a beaten attempt stays", "lww", "two keys"),
        ("any acknowledgement confirms a copy", "lww", "two writes"),
        ("a touch ignores its stamp", "set", "late touch"),
        ("a touch skips newer values", "lww", "one write"),
        ("a confirmation covers any value", "lww", "late touch"),
        ("only keys are marked", "siblings", "hedges"),
        ("only keys are marked", "set", "hedges"),
    ],
)
def test_the_small_bounds_find_a_planted_bug(bug, kind, name, monkeypatch):
    monkeypatch.setattr(*BUGS[bug])
    assert run(kind, SMALL[name][0], monkeypatch).problem


def test_the_small_bounds_find_a_lost_receipt(monkeypatch):
    monkeypatch.setattr(
        receipts, "_prune", lambda kept, oldest: (kept[-receipts.RECEIPT_BYTES :], 0)
    )
    assert run("strong", registers.Bounds(6, 2, 1), monkeypatch).problem
