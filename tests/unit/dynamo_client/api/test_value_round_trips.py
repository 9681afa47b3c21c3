"""Values survive the default codec; errors and results survive pickling."""

import pickle
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgpack
import pytest
from fakes.cluster import fake_cluster
from hypothesis import given
from hypothesis import strategies as st

import dynamo_client as client
from dynamo.errors import ERRORS, Code, Failure
from dynamo_client.codecs import MSGPACK, decode_value, encode_value

BERLIN = ZoneInfo("Europe/Berlin")
SCALARS = st.one_of(
    st.none(),
    st.integers(-(2**63), 2**64 - 1),
    st.binary(),
    st.datetimes(timezones=st.sampled_from([None, UTC, BERLIN])),
    st.dates(),
    st.times(),
    st.timedeltas(),
    st.decimals(allow_nan=False),
    st.uuids(),
)
KEYS = SCALARS | st.tuples(SCALARS, st.tuples(SCALARS))


class HashableDict(dict[str, int]):
    def __hash__(self) -> int:
        return 0


def round_trip(value: Any) -> Any:
    return decode_value(MSGPACK, encode_value(MSGPACK, value))


@pytest.mark.slow
@given(st.dictionaries(KEYS, st.lists(SCALARS, max_size=2), max_size=2))
def test_supported_values_round_trip(value: Any) -> None:
    assert round_trip(value) == value


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (datetime(2024, 1, 2, 3, 4, 5, 6), b"datetime:2024-01-02T03:04:05.000006"),
        (
            datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=BERLIN),
            b"datetime:2024-10-27T02:30:00+01:00[Europe/Berlin]",
        ),
        (date(2024, 2, 29), b"date:2024-02-29"),
        (time(9, 30, tzinfo=UTC), b"time:09:30:00+00:00"),
        (timedelta(seconds=-1.5), b"timedelta:-1500000"),
        (Decimal("19.90"), b"decimal:19.90"),
        (UUID(int=1), b"uuid:00000000-0000-0000-0000-000000000001"),
    ],
)
def test_stored_format_is_stable(value: Any, stored: bytes) -> None:
    assert msgpack.unpackb(encode_value(MSGPACK, value)) == msgpack.ExtType(68, stored)
    assert repr(round_trip(value)) == repr(value)


def test_unknown_zone_keeps_the_instant() -> None:
    stored = msgpack.ExtType(68, b"datetime:2024-01-01T12:00:00+01:00[No/Where]")
    assert round_trip(stored) == datetime(2024, 1, 1, 11, tzinfo=UTC)


@pytest.mark.parametrize(
    "value",
    [
        {"a": [1, 2.5, None, True, b"x"]},
        {("shirt", "XL"): [2]},
        msgpack.ExtType(1, b"decimal:1"),
        msgpack.ExtType(68, b"\xff"),
        msgpack.ExtType(68, b"decimal:many"),
        msgpack.Timestamp(1, 1),
    ],
)
def test_plain_msgpack_is_unchanged(value: Any) -> None:
    assert encode_value(MSGPACK, value) == msgpack.packb(value)
    assert round_trip(value) == value


@pytest.mark.parametrize("value", [{HashableDict(): 1}, 2**64, {1}, time(tzinfo=BERLIN), "\ud800"])
def test_unreadable_or_lossy_values_are_refused(value: Any) -> None:
    with pytest.raises(client.CannotEncode):
        encode_value(MSGPACK, value)


def test_nesting_that_msgpack_writes_but_cannot_read_is_refused() -> None:
    value: list[Any] = []
    for _ in range(1024):
        value = [value]
    with pytest.raises(client.CannotEncode):
        encode_value(MSGPACK, value)


async def test_unreadable_set_element_is_refused() -> None:
    async with fake_cluster(3) as cluster, client.connect(cluster.seeds) as db:
        prices = db.table("document").set("prices")
        await prices.add(Decimal("1.50"))
        with pytest.raises(client.CannotEncode):
            await prices.add(HashableDict())
        assert await prices.get() == {Decimal("1.50")}


@pytest.mark.parametrize(
    "error",
    [
        *[Failure(code, "why", 2, 1, 3, (("n1", "down"),)).error() for code in ERRORS],
        client.OutcomeUnknown(Failure(Code.DEADLINE_EXCEEDED), "id"),
        client.NoNodeAnswered((("a:1", "refused"),)),
        client.Siblings([1, 2], b"context"),
        client.Conflict(client.StrongItem("taken", 7)),
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_survive_pickling(error: client.DynamoError) -> None:
    copy = pickle.loads(pickle.dumps(error))
    assert type(copy) is type(error)
    assert str(copy) == str(error)
    assert repr(vars(copy)) == repr(vars(error))


async def test_results_survive_pickling() -> None:
    async with fake_cluster(3) as cluster, client.connect(cluster.seeds) as db:
        cart, ledger = db.table("cart"), db.strong("ledger")
        for key in ("one", "two", "two"):
            await cart.put(key, key)
        await ledger.put("one", 1)
        keys = ["one", "two", "missing"]
        results = [
            [await cart.get(key) for key in keys],
            await cart.batch_get(keys),
            await ledger.batch_get(keys),
            await anext(cart.query("two")),
            await anext(ledger.query("one")),
            await anext(cart.watch(existing=True)),
            await anext(ledger.watch(existing=True)),
            await db.status(),
            MSGPACK,
        ]
        assert repr(pickle.loads(pickle.dumps(results))) == repr(results)
        assert pickle.loads(pickle.dumps(db.ring())) == db.ring()
