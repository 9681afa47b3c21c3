"""Every item within DynamoDB's 400 KB fits a register of the default size."""

import asyncio
import threading
from base64 import b64encode
from functools import partial
from random import Random

import pytest
from fakes.memory_registers import EPOCH_MS, MemoryCluster, MemoryStore, read_whole_log, virtually
from hypothesis import given
from hypothesis import strategies as st
from samples.dense_items import KINDS, DenseItems

from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb.values import MAX_ITEM_BYTES, item_size, items_equal
from dynamo.transactions.storage import envelope
from dynamo.transactions.storage.envelope import encode_image
from dynamo.transactions.storage.packed_items import pack_item, unpack_item
from dynamo_client import Action, Field, Index


def build_group(seed):
    random = Random(seed)
    members = [b64encode(random.randbytes(16)).decode() for _ in range(25_550)]
    return {"kind": {"S": "group"}, "members": {"BS": members}}


@given(
    st.integers(), st.sets(st.sampled_from(KINDS), min_size=1), st.integers(1, 40), st.booleans()
)
def test_packing_keeps_an_item(seed, kinds, mean_bytes, as_list):
    item = DenseItems(seed, tuple(sorted(kinds)), mean_bytes, 3).build(600, as_list=as_list)
    packed = pack_item(item)
    assert items_equal(unpack_item(packed), item)
    assert pack_item(unpack_item(packed)) == packed


@pytest.mark.parametrize("number", ["0", "-0." + "0" * 129 + "1", "9" * 38 + "0" * 88, "-10.01"])
def test_packing_keeps_extreme_numbers(number):
    assert unpack_item(pack_item({"n": {"N": number}})) == {"n": {"N": number}}


@pytest.mark.parametrize(
    "value",
    [
        *(1, "text", [], {}, {"S": 1}, {"S": "a", "N": "1"}, {"X": "a"}, {"NULL": False}),
        *({"N": text} for text in ("", "-0", "01", "1.0", "1,2", "1" + "0" * 200, 1)),
        *(
            {"B": "YR=="},
            {"B": b"YQ=="},
            {"SS": "ab"},
            {"NS": [1]},
            {"BOOL": 1},
            {"SS": []},
            {"M": {"": {"S": ""}}},
            {"M": {1: 2}},
        ),
    ],
)
def test_other_values_are_not_packed(value):
    assert pack_item({"a": value}) is None


@pytest.mark.long
@pytest.mark.parametrize("as_list", [False, True])
@pytest.mark.parametrize(("mean_bytes", "members"), [(2, 4), (3, 1), (6, 4)])
@pytest.mark.parametrize("kinds", [("BS",), ("SS", "S"), ("BS", "B", "SS"), ("N", "NS"), KINDS])
def test_the_densest_items_leave_room_for_the_largest_mark(kinds, mean_bytes, members, as_list):
    item = DenseItems(0, kinds, mean_bytes, members).build(as_list=as_list)
    assert 0.9 * MAX_ITEM_BYTES < item_size(item) <= MAX_ITEM_BYTES
    assert len(encode_image(item, 1 << 20, bytes_max=envelope.SERVED_BYTES_MAX)) <= 440_000


@pytest.mark.slow
@virtually
async def test_the_largest_transaction_replaces_such_an_item_with_an_index_and_a_log():
    client, name = MemoryCluster().connect(), "t" * 255
    index = Index("all", Field(("kind", "S")))
    info = await client.create_table(name, indexes=[index], change_log=True)
    table, keys = client.table(name), [(b"%02d" % at * 1024, b"s" * 1024) for at in range(100)]
    old, new = build_group(1), build_group(2)
    for key, sort_key in keys[:2]:
        await table.put(key, old, sort_key=sort_key)
    actions = [
        Action(table, key, lambda _, at=at: new if at < 2 else {}, sort_key)
        for at, (key, sort_key) in enumerate(keys)
    ]
    await client.write(actions, token="token")
    found = [each.value async for each in table.query_index("all", "group")]
    assert [items_equal(each, new) for each in found] == [True, True]
    await client.flush()
    changes = [each for each in await read_whole_log(client, info.log) if each.old]
    assert [items_equal(each.old, old) and items_equal(each.new, new) for each in changes] == [
        True
    ] * 2


@pytest.mark.slow
@pytest.mark.parametrize("in_transaction", [False, True])
@virtually
async def test_an_item_that_fits_only_when_packed_is_stored(in_transaction):
    cluster, item = MemoryCluster(), build_group(1)
    client = cluster.connect()
    table = client.table("groups")
    await client.create_table("groups")
    if in_transaction:
        await client.write([Action(table, key, lambda _: item) for key in "gh"])
    else:
        await table.put("g", item)
    assert items_equal(await table.get("g"), item)


@pytest.mark.slow
@pytest.mark.parametrize("is_server", [False, True])
async def test_only_a_server_handles_large_values_beside_its_loop(is_server, monkeypatch):
    threads, decode = set(), envelope.decode_value

    def record_thread(codec, payload):
        threads.add((len(payload) > offload.LOOP_BYTES_MAX, threading.current_thread()))
        return decode(codec, payload)

    monkeypatch.setattr(envelope, "decode_value", record_thread)
    monkeypatch.setattr(envelope, "_decode_plain", partial(record_thread, envelope.MSGPACK))
    monkeypatch.setattr(MemoryStore, "_delay", lambda *_: asyncio.sleep(0))  # on the real loop
    monkeypatch.setattr(MemoryStore, "wall_ms", lambda _: EPOCH_MS)
    if is_server:
        offload.enable()
    client, item = MemoryCluster().connect(), build_group(1)
    info = await client.create_table(
        "t", indexes=[Index("i", Field(("kind", "S")))], change_log=True
    )
    table = client.table(info)
    await table.put("small", {})
    await table.get("small")
    await client.write([Action(table, "large", lambda _: item)], token="t")
    await client.flush()
    logged = [each.new for each in await read_whole_log(client, info.log) if each.key == b"large"]
    indexed = [each.value async for each in table.query_index("i", "group")]
    for found in (
        await table.get("large"),
        *await client.read([(table, "large")]),
        *logged,
        *indexed,
    ):
        assert items_equal(found, item)
    on_loop = {(is_large, thread is threading.current_thread()) for is_large, thread in threads}
    assert on_loop == {(False, True), (True, not is_server)}
