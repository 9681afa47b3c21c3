"""`increment` gives the same results at a proposer and through `update`."""

import asyncio
import zlib
from collections.abc import AsyncIterator
from decimal import Decimal
from typing import Annotated

import msgspec
import pytest
from fakes.cluster import FakeCluster, fake_cluster

from dynamo_client import (
    JSON,
    MSGPACK,
    RAW,
    CannotEncode,
    Codec,
    Database,
    InvalidRequest,
    NotAnInteger,
    NotFound,
    OutOfBounds,
    connect,
    typed,
)
from dynamo_client._requests.increments import BY_CODEC, choose_encoding

ZLIB = Codec(
    "msgpack",
    lambda value: zlib.compress(MSGPACK.encode(value)),
    lambda payload: MSGPACK.decode(zlib.decompress(payload)),
)
TOP = 2**63 - 1


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture(params=["proposer", "update"])
async def db(
    cluster: FakeCluster, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Database]:
    if request.param == "update":
        monkeypatch.setattr(
            "dynamo_client.strong.choose_encoding",
            lambda codec: choose_encoding(codec) if codec is RAW else BY_CODEC,
        )
    async with connect(cluster.seeds) as db:
        yield db


async def test_each_codec_reads_the_sum(db: Database) -> None:
    for at, codec in enumerate([MSGPACK, JSON, typed(int), ZLIB]):
        table, key = db.strong("ledger", codec), f"k{at}"
        assert await table.increment(key) == 1
        await table.put(key, 5)
        assert await table.increment(key, -300) == -295 == (await table.get(key)).value
    raw = db.strong("ledger", RAW)
    assert await raw.increment("k0", 12, sort_key="s") == 12
    assert (await raw.get("k0", sort_key="s")).value == b"12"


async def test_concurrent_calls_stop_at_the_bound(db: Database) -> None:
    table = db.strong("ledger")
    await table.put("stock", 70)
    calls = [table.increment("stock", -1, minimum=0) for _ in range(80)]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert sorted(each for each in results if type(each) is int) == list(range(70))
    assert [each.value for each in results if type(each) is OutOfBounds] == [0] * 10


async def test_refusal_creates_nothing(db: Database) -> None:
    table = db.strong("ledger")
    with pytest.raises(NotFound):
        await table.increment("k", create=False)
    with pytest.raises(OutOfBounds):
        await table.increment("k", 3, maximum=2)
    assert not await table.get("k")


async def test_overflow_is_refused(db: Database) -> None:
    table = db.strong("ledger")
    for key, limit, amount in ("high", TOP, 1), ("low", -TOP - 1, -1):
        assert await table.increment(key, limit) == limit
        with pytest.raises(OutOfBounds) as raised:
            await table.increment(key, amount)
        assert raised.value.value == limit == (await table.get(key)).value


@pytest.mark.slow
async def test_other_values_stay_unchanged(db: Database) -> None:
    values = True, 1.0, "1", None, [1], TOP + 1
    cases = [(codec, each) for codec in (MSGPACK, JSON, ZLIB) for each in values]
    cases += [(RAW, each) for each in (b"", b"007", b"1_0", b"+1", b"9" * 5000)]
    for codec, value in [*cases, (MSGPACK, Decimal(1))]:
        table = db.strong("ledger", codec)
        version = await table.put("k", value)
        with pytest.raises(NotAnInteger):
            await table.increment("k", -1)
        assert (await table.get("k")).version == version
    await db.strong("ledger", ZLIB).put("k", 1)  # its first byte is an integer in msgpack
    with pytest.raises(NotAnInteger):
        await db.strong("ledger").increment("k")


async def test_typed_codec_still_validates(db: Database) -> None:
    table = db.strong("ledger", typed(Annotated[int, msgspec.Meta(le=1)]))
    await table.increment("k")
    with pytest.raises(CannotEncode):
        await table.increment("k")


async def test_only_a_new_item_gets_the_ttl(db: Database) -> None:
    table = db.strong("ledger")
    await table.increment("k", ttl="1h")
    assert (expiry := await table.expires_at("k")) is not None
    for ttl in (None, "2h", "never", "keep"):
        await table.increment("k", ttl=ttl)
        assert await table.expires_at("k") == expiry


async def test_invalid_arguments_change_nothing(db: Database) -> None:
    table = db.strong("ledger")
    numbers = True, 1.0, "1", TOP + 1, 10**5000
    cases = [{name: each} for name in ("amount", "minimum", "maximum") for each in numbers]
    cases += [{"minimum": 2, "maximum": 1}, {"create": "no"}, {"ttl": "soon"}, {"w": 1}]
    for options in [*cases, {"create": False, "ttl": "1h"}]:
        with pytest.raises(InvalidRequest):
            await table.increment("k", **options)
    assert not await table.get("k")


async def test_integer_inside_a_value_changes_in_place(cluster: FakeCluster) -> None:
    async with connect(cluster.seeds) as db:
        table = db.strong("ledger", RAW)
        with pytest.raises(NotFound):
            await table._increment_field("k", 1, 1, b"n=")
        await table.put("k", b"<n=" + bytes(8) + b">")
        for amount, offset, marker in (1, 0, b"n="), (1, 11, b">"), (0.5, 1, b"n="):
            assert await table._increment_field("k", amount, offset, marker) is None
        assert await table._increment_field("k", -1, 1, b"n=") == (-1, b"<n=" + b"\xff" * 8 + b">")
