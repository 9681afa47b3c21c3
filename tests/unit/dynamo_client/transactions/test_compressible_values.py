"""A value's limit applies before compression, and larger stored values cost a node little."""

import asyncio
import tracemalloc
import zlib
from contextlib import contextmanager

import pytest
from fakes.memory_registers import EPOCH_MS, MemoryCluster, MemoryStore, read_whole_log, virtually
from hypothesis import given
from hypothesis import strategies as st
from scenarios.transaction_simulation.service import Administrator
from timing.virtual_loop import passing

from dynamo.codecs.values import MSGPACK
from dynamo.errors import CannotDecode, ValueTooLarge
from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb.values import MAX_ITEM_BYTES, item_size, normalize_item
from dynamo.transactions.engine import ranges
from dynamo.transactions.schema import extract_field
from dynamo.transactions.service import requests
from dynamo.transactions.service.server import TransactionService
from dynamo.transactions.storage import envelope
from dynamo.transactions.storage.envelope import UNCOMPRESSED_BYTES_MAX, decode_fields, decode_image
from dynamo.transactions.values import Unchecked
from dynamo_client import Action, Field, Index, TransactionCancelled

NAMES = st.sampled_from(["a", "b"])
VALUES = st.recursive(
    st.none() | st.integers(0, 9) | st.text(max_size=2) | st.dates(),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(NAMES | st.integers(0, 1) | st.tuples(NAMES), inner, max_size=3)
    ),
)
SOON_S = EPOCH_MS // 1000 + 100


@contextmanager
def peak_below(size):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < size
    finally:
        tracemalloc.stop()


@pytest.fixture
def _compute_on_the_loop(monkeypatch):
    """Virtual time would pass while a thread works."""

    async def call(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(offload, "run_aside", call)


@virtually
async def test_every_kind_of_write_refuses_a_large_compressible_value():
    client = MemoryCluster().connect()
    await client.create_table("t")
    table, largest = client.table("t"), bytes(UNCOMPRESSED_BYTES_MAX - 5)
    await table.put("k", largest)
    for write in (
        lambda value: table.put("k", value),
        lambda value: table.update("k", lambda _: value),
        lambda value: client.write([Action(table, key, lambda _: value) for key in "jk"]),
    ):
        with pytest.raises((ValueTooLarge, TransactionCancelled), match="before compression"):
            await write(largest + b"\0")
    assert [each.value async for each in table.scan()] == [largest]


def test_the_longest_dynamodb_item_is_served():
    element = normalize_item({"n": {"N": "1e-130"}})["n"]
    count = MAX_ITEM_BYTES // (
        item_size({"": {"L": [element] * 2}}) - item_size({"": {"L": [element]}})
    )
    size = count * len(MSGPACK.encode(element))
    assert UNCOMPRESSED_BYTES_MAX < size < envelope.SERVED_BYTES_MAX


@pytest.mark.slow
@given(VALUES, st.lists(st.lists(NAMES, min_size=1, max_size=3).map(tuple), max_size=3))
def test_fields_are_those_of_the_whole_value(value, paths):
    image = b"\xc1" + zlib.compress(MSGPACK.encode(value))
    found, whole = decode_fields(image, paths), decode_image(image)
    for field in map(Field, paths):
        assert extract_field(found, field) == extract_field(whole, field)


@pytest.mark.parametrize("decode", [decode_image, lambda image: decode_fields(image, [("a",)])])
@pytest.mark.parametrize(
    "stream", [b"", b"text", zlib.compress(MSGPACK.encode({"b": [*range(99)]}))[:-30]], ids=len
)
def test_a_damaged_image_cannot_be_decoded(decode, stream):
    with pytest.raises(CannotDecode):
        decode(b"\xc1" + stream)


@pytest.mark.slow
@pytest.mark.usefixtures("_compute_on_the_loop")
@virtually
async def test_a_node_maintains_a_larger_stored_value_without_expanding_it(monkeypatch):
    monkeypatch.setattr(envelope, "SERVED_BYTES_MAX", UNCOMPRESSED_BYTES_MAX)
    cluster = MemoryCluster()
    client, node = cluster.connect(), cluster.connect()
    await client.create_table("t", expiry=Field("expires", "number"))
    table = client.table("t")
    value = {"cells": [{"state": "free" * 50}] * 50_000, "kind": "grid", "expires": SOON_S}
    for key in "deleted", "expired":
        await table.update(key, lambda _: Unchecked(value))  # as a restore writes it
    assert await table.get("expired") == value
    service = TransactionService(lambda: node._engines.renew_local().engine)

    async def on_node(request):
        offload.enable()
        return await service.serve(Administrator(), request, 5000)

    async def build_index():
        offload.enable()
        await node.create_index("t", Index("by-kind", "kind"))

    with peak_below(3 * UNCOMPRESSED_BYTES_MAX):  # its sample of the items stops at the limit
        await asyncio.create_task(build_index())
        delete = requests.Change(requests.Item("t", b"deleted"), "delete")
        await asyncio.create_task(on_node(requests.Write((delete,))))
    assert [each.key async for each in table.query_index("by-kind", "grid")] == [b"expired"]
    with pytest.raises(ValueTooLarge, match="dynamo get"):
        await asyncio.create_task(on_node(requests.Get(requests.Item("t", b"expired"))))
    await passing(200)
    with peak_below(UNCOMPRESSED_BYTES_MAX):
        await asyncio.create_task(on_node(requests.Sweep("t")))
    assert not cluster.list_live("tx.t")


async def test_the_thread_of_a_server_has_its_limit(monkeypatch):
    monkeypatch.setattr(envelope, "SERVED_BYTES_MAX", 1000)
    image = b"\xc1" + zlib.compress(MSGPACK.encode(bytes(600)))

    async def read(count):
        offload.enable()
        return await offload.compute(envelope.decode_together, [image] * count)

    assert await asyncio.create_task(read(1)) == [bytes(600)]
    with pytest.raises(ValueTooLarge):
        await asyncio.create_task(read(2))


@virtually
async def test_a_page_expands_few_values_at_once(monkeypatch):
    monkeypatch.setattr(MemoryStore, "register_bytes", 52_000)
    counts, decode_images = [], ranges.decode_images

    def count_compressed(images):
        counts.append(sum(image[0] == 0xC1 for image in images))
        return decode_images(images)

    monkeypatch.setattr(ranges, "decode_images", count_compressed)
    client = MemoryCluster().connect()
    await client.create_table("t", indexes=[Index("by-kind", "kind")], change_log=True)
    table, names = client.table("t"), [b"%02d" % number for number in range(30)]
    for at, name in enumerate(names):
        await table.put("k", {"kind": "a", "data": bytes(20_000 * (at < 20))}, sort_key=name)
    for records in (
        table.query("k"),
        table.scan(),
        table.query_index("by-kind", "a"),
        table.scan(index="by-kind"),
    ):
        assert sorted([each.sort_key async for each in records]) == names
    assert max(counts) == envelope.COMPRESSED_PER_PAGE
    await passing(5)
    (log,) = await client.list_logs("t")
    assert [each.sort_key for each in await read_whole_log(client, log)] == names
    pages = [await client.read_log(log, shard) for shard in range(log.shards)]
    assert max(len(page.records) for page in pages) == envelope.COMPRESSED_PER_PAGE
