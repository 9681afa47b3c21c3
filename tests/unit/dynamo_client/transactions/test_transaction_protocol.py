"""The behaviour of transactional tables in chosen interleavings, in virtual time."""

import asyncio
from decimal import Decimal
from random import Random
from typing import Any

import pytest
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually
from hypothesis import given
from hypothesis import strategies as st
from timing.virtual_loop import passing

from dynamo_client import (
    DELETE,
    KEEP,
    Action,
    CursorTooOld,
    Field,
    Index,
    InvalidRequest,
    Record,
    TableNotReady,
    TokenMismatch,
    Transaction,
    TransactionCancelled,
    Transactions,
    Unavailable,
    UnknownIndex,
    UnknownTable,
    encode_number,
)

DAY_S = 86_400
BY_COLOUR = Index("by-colour", "colour")
NUMBERS = st.builds(
    lambda m, e: Decimal(f"{m}e{e}"), st.integers(-(10**38), 10**38), st.integers(-130, 80)
)


def increment(count: int | None) -> int:
    return (count or 0) + 1


def refuse(value: Any) -> Any:
    raise ValueError(value)


async def find_red(client: Transactions) -> list[bytes]:
    return [each.key async for each in client.table("t").query_index("by-colour", "red")]


@given(NUMBERS, NUMBERS)
def test_encoded_numbers_sort_like_numbers(one: Decimal, other: Decimal) -> None:
    assert (encode_number(one) < encode_number(other)) == (one < other)
    assert (encode_number(one) == encode_number(other)) == (one == other)


@pytest.mark.parametrize(
    "number", [True, "1_0", " 1", "NaN", float("inf"), 1e126, 10**5000, b"1"], ids=type
)
def test_invalid_numbers_are_refused(number: object) -> None:
    with pytest.raises(InvalidRequest):
        encode_number(number)


@virtually
async def test_requests_per_operation() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    table, requests = client.table(await client.create_table("t")), cluster.stores[client].requests
    await table.put("b", 0)
    pair = [Action(table, key, increment) for key in "ab"]
    for operation, expected in (
        (table.put("a", 1), {"swap": 1}),
        (table.update("a", increment), {"swap": 1}),
        (table.get("a"), {"read": 1}),
        (client.write(pair), {"swap": 3}),
        (client.write(pair, token="t"), {"swap": 3, "get_row": 1, "put_row": 1}),
    ):
        requests.clear()
        await operation
        await client.flush()
        assert requests == expected


@virtually
async def test_functions_fail_only_on_the_current_value() -> None:
    cluster = MemoryCluster()
    one, other = cluster.connect(), cluster.connect()
    await one.create_table("t")
    await one.table("t").put("k", 1)
    await other.table("t").put("k", 2)
    assert (await one.table("t").put("k", 3, condition=lambda old: old == 2)).old == 2
    with pytest.raises(ValueError, match="3"):
        await other.table("t").update("k", refuse)
    with pytest.raises(RuntimeError):
        await other.table("t").update("k", lambda _: next(iter(())))


@virtually
async def test_cancellation_gives_each_actions_reason_and_leaves_nothing() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t"))
    updates = {"c": refuse, "b": increment, "a": refuse, "d": lambda _: KEEP}
    with pytest.raises(TransactionCancelled) as cancelled:
        await client.write(Action(table, key, fn) for key, fn in updates.items())
    kinds = [type(reason) for reason in cancelled.value.reasons]
    assert kinds == [ValueError, type(None), ValueError, type(None)]
    await client.flush()
    assert not cluster.list_live("tx.t")
    with pytest.raises(InvalidRequest, match="two actions"):
        await client.write([Action(table, "a", increment), Action(table, b"a", increment)])


@virtually
async def test_token_applies_once_for_ten_minutes() -> None:
    cluster = MemoryCluster()
    clients = [cluster.connect() for _ in range(4)]
    await clients[0].create_table("t")

    async def send(client: Transactions, keys: str = "ab") -> object:
        actions = [Action(client.table("t"), key, increment) for key in keys]
        return await client.write(actions, token="once", fingerprint=keys.encode())

    assert (await asyncio.gather(*map(send, clients))).count(None) == 3
    await passing(0.1)
    with pytest.raises(TokenMismatch):
        await send(clients[1], "xy")
    await passing(590)
    await clients[0].sweep("t")
    assert await send(clients[2]) is None
    await passing(20)
    assert await send(clients[2]) is not None
    with pytest.raises(TokenMismatch):
        await send(clients[2], "xy")
    assert await clients[3].table("t").get("b") == 2


@virtually
async def test_a_token_of_a_dropped_table_is_not_reported_as_committed() -> None:
    client = MemoryCluster().connect()
    actions = [Action(client.table("t"), "a", increment)]
    await client.create_table("t")
    assert await client.write(actions, token="once")
    await client.flush()
    await client.drop_table("t")
    await client.create_table("t")
    with pytest.raises(TokenMismatch):
        await client.write(actions, token="once")


@virtually
async def test_transact_prevents_write_skew() -> None:
    cluster = MemoryCluster()
    clients = [cluster.connect(), cluster.connect()]
    await clients[0].create_table("t")

    async def claim(client: Transactions, own: str, other: str) -> None:
        async def fn(transaction: Transaction) -> None:
            if await transaction.get(client.table("t"), other) is None:
                await passing(0.05)
                transaction.put(client.table("t"), own, True)

        await client.transact(fn)

    await asyncio.gather(claim(clients[0], "a", "b"), claim(clients[1], "b", "a"))
    assert len([each async for each in clients[0].table("t").scan()]) == 1


@virtually
async def test_read_transaction_notices_an_item_that_came_and_went() -> None:
    cluster = MemoryCluster()
    reader, writer = cluster.connect(), cluster.connect()
    table = writer.table(await writer.create_table("t"))
    await table.put("b", "coin")
    store, read = cluster.stores[reader], cluster.stores[reader].read
    turn, moves = asyncio.Lock(), 4

    async def read_when_missing(slot: Any, *arguments: Any, **options: Any) -> Any:
        nonlocal moves
        async with turn:
            if slot.table == cluster.ids["tx.t"] and (moves := moves - 1) >= 0:
                updates = {key: DELETE if key == slot.key else "coin" for key in (b"a", b"b")}
                await writer.write(Action(table, k, lambda _, v=v: v) for k, v in updates.items())
                await writer.flush()
            return await read(slot, *arguments, **options)

    store.read = read_when_missing  # type: ignore[method-assign]
    assert (await reader.read((reader.table("t"), key) for key in "ab")).count("coin") == 1


@virtually
async def test_slow_reader_sees_a_commit_whose_mark_is_gone() -> None:
    cluster = MemoryCluster()
    reader, writer = cluster.connect(), cluster.connect()
    table = writer.table(await writer.create_table("t"))
    await asyncio.gather(table.put("a", 0), table.put("b", 0), reader.table("t").get("b"))
    slow, reads = cluster.stores[writer], cluster.stores[reader].requests
    slow.requests.clear()
    slow.stalls_s = lambda kind, _: 0.1 if kind == "swap" and slow.requests["swap"] == 3 else 0.0
    await writer.write(Action(table, key, increment) for key in "ab")
    reads.clear()
    cluster.stores[reader].stalls_s = lambda *_: 0.5 if reads["read"] == 2 else 0.0
    reading = asyncio.ensure_future(reader.table("t").get("b"))
    await writer.flush()
    await table.update("a", increment)  # removes the mark
    assert not reading.done()
    assert await reading == 1


@virtually
async def test_late_insert_is_logged_by_a_client_that_saw_the_log_enabling() -> None:
    cluster = MemoryCluster()
    admin, stalled, reader = cluster.connect(), cluster.connect(), cluster.connect()
    await admin.create_table("t")
    store = cluster.stores[stalled]
    store.stalls_s = lambda kind, _: 1.6 if kind == "swap" else 0.0
    store.refuses = lambda kind, _: kind == "read" and store.requests["swap"] > 0
    insert = asyncio.ensure_future(stalled.table("t").put("late", 1))
    await passing(0.1)
    await admin.alter_table("t", lambda spec: spec._replace(change_log=True), wait=False)
    await passing(1.1)
    info = await reader.describe_table("t", cached=True)
    assert info.logs[0].state == "enabling"
    with pytest.raises(Unavailable):
        await insert
    await reader.table("t").update("late", increment)
    await reader.flush()
    assert [each.new for each in await read_whole_log(admin, info.logs[0])] == [1, 2]


@pytest.mark.parametrize("survives", [True, False])
@virtually
async def test_insert_that_stalls_past_a_backfill_is_indexed_and_logged(survives: bool) -> None:
    cluster = MemoryCluster()
    admin, stalled = cluster.connect(), cluster.connect()
    await admin.create_table("t")
    store = cluster.stores[stalled]
    store.stalls_s = lambda kind, _: 3.0 if store.requests["swap"] == 1 and kind == "swap" else 0.0
    store.refuses = lambda kind, _: not survives and kind == "read" and store.requests["swap"] > 0
    insert = asyncio.ensure_future(stalled.table("t").put("late", {"colour": "red"}))
    await passing(0.1)
    info = await admin.alter_table("t", lambda _: _._replace(indexes=(BY_COLOUR,), change_log=True))
    assert not insert.done()
    await asyncio.wait([insert])
    assert (insert.exception() is None) == survives
    if not survives:
        assert await admin.table("t").get("late")
    assert await find_red(admin) == [b"late"]
    await asyncio.gather(admin.flush(), stalled.flush())
    assert [each.key for each in await read_whole_log(admin, info.logs[0])] == [b"late"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@virtually
async def test_index_queries_match_a_sorted_scan(seed: int) -> None:
    client, random = MemoryCluster(seed).connect(), Random(seed)
    table = client.table(
        await client.create_table("t", indexes=[Index("i", "p", Field("s", "bytes"))])
    )

    def draw() -> bytes:
        stem = random.choice([b"", b"\x00" * 479, b"a" * 479, b"a" * 600])
        return stem + bytes(random.choices([0, 1, 97, 255], k=random.randrange(3)))

    for _ in range(90):
        await table.put(f"k{random.randrange(40)}", {"p": random.choice("xxxy"), "s": draw()})
    whole = [each async for each in table.query_index("i", "x")]
    scanned = [each async for each in table.scan(index="i") if each.value["p"] == "x"]
    assert sorted(whole, key=lambda each: each.key) == sorted(scanned, key=lambda each: each.key)
    assert [each.value["s"] for each in whole] == sorted(each.value["s"] for each in whole)
    for _ in range(15):
        (low, high), reverse = sorted([draw(), draw()]), random.random() < 0.5
        bounds, matches = random.choice(
            [
                ({"gt": low, "le": high}, [r for r in whole if low < r.value["s"] <= high]),
                ({"ge": low, "lt": high}, [r for r in whole if low <= r.value["s"] < high]),
                ({"prefix": low}, [r for r in whole if r.value["s"].startswith(low)]),
            ]
        )
        found: list[Record] = []
        while page := [
            each
            async for each in table.query_index(
                "i", "x", reverse=reverse, after=(found or [None])[-1], limit=3, **bounds
            )
        ]:
            found += page
        assert found == (matches[::-1] if reverse else matches)


@virtually
async def test_index_lifecycle() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t"))
    for key, colour in (("valid", "red"), ("invalid", 7), ("sparse", None)):
        await table.put(key, {"colour": colour})
    await client.create_index("t", BY_COLOUR, wait=False)
    with pytest.raises(TableNotReady):
        await find_red(client)
    await client.flush()
    assert await find_red(client) == [b"valid"]
    await table.update("invalid", lambda old: {**old, "size": 1})
    with pytest.raises(InvalidRequest, match="colour"):
        await table.put("valid", {"colour": 7})
    await client.drop_index("t", "by-colour")
    with pytest.raises(UnknownIndex):
        await find_red(client)
    await client.sweep("t")
    assert not cluster.list_live("tx-index.t")


@virtually
async def test_maintainer_expires_items_and_logs() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    info = await client.create_table("t", change_log=True, expiry=Field("ttl", "number"))
    table, now_s = client.table(info)._show_expired(), cluster.stores[client].wall_ms() // 1000
    for key, ttl in {"soon": now_s + 60, "ancient": 5, "text": "never", "later": 2 * now_s}.items():
        await table.put(key, {"ttl": ttl})
    maintainer = asyncio.ensure_future(cluster.connect().maintain(interval_ms=3_600_000))
    await passing(3 * 3600)
    assert {each.key async for each in table.scan()} == {b"ancient", b"text", b"later"}
    log = info.logs[0]
    assert [each.key for each in await read_whole_log(client, log) if each.is_expiry] == [b"soon"]
    await client.drop_table("t")
    await passing(DAY_S - 3600)
    shard = [at for at in range(log.shards) if await client.log_position(log, at)][0]  # noqa: RUF015
    with pytest.raises(CursorTooOld):
        await client.read_log(log, shard, after=0)
    await passing(3 * 3600)
    with pytest.raises(UnknownTable):
        await client.read_log(log, shard)
    assert not cluster.list_live("tx-catalog")
    assert not cluster.list_live("tx-heads")
    maintainer.cancel()


@virtually
async def test_the_log_of_a_dropped_table_has_every_acknowledged_write() -> None:
    cluster = MemoryCluster()
    writer, admin = cluster.connect(), cluster.connect()
    info = await admin.create_table("t", change_log=True)
    acknowledged = []

    async def write() -> None:
        with pytest.raises(UnknownTable):  # noqa: PT012
            for number in range(10_000):
                await writer.table("t").put("k", number)
                acknowledged.append(number)
                await passing(0.001)

    writing = asyncio.ensure_future(write())
    await passing(0.1)
    await admin.drop_table("t")
    await writing
    assert acknowledged
    assert {*acknowledged} <= {each.new for each in await read_whole_log(admin, info.logs[0])}


@virtually
async def test_maintainer_finishes_what_a_dead_client_began() -> None:
    cluster = MemoryCluster()
    dying, survivor = cluster.connect(), cluster.connect()
    for name in ("dropped", "t"):
        await dying.create_table(name)
    await dying.table("t").put("k", {"colour": "red"})
    await dying.create_index("t", BY_COLOUR, wait=False)
    cluster.stores[dying].refuses = lambda kind, _: kind in ("create", "drop")
    for request in (dying.create_table("created"), dying.drop_table("dropped")):
        with pytest.raises(Unavailable):
            await request
    await cluster.crash(dying)
    maintainer = asyncio.ensure_future(survivor.maintain())
    await passing(5)
    maintainer.cancel()
    assert await survivor.list_tables() == ["created", "t"]
    assert "tx.dropped" not in cluster.ids
    await survivor.table("created").put("k", 1)
    assert await find_red(survivor) == [b"k"]
