"""An expired item is missing for every call. No node runs here, so none is deleted."""

import pytest
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually
from scenarios.transaction_simulation.service import serve
from timing.virtual_loop import passing

from dynamo_client import (
    KEEP,
    Action,
    ConditionFailed,
    Field,
    Index,
    NotFound,
    TransactionCancelled,
    Unavailable,
)

UNTIL, BY_KIND = Field("until", "number"), Index("by-kind", "kind", "name")
LIVE = {"kind": "a", "name": "z"}
both_paths = pytest.mark.parametrize("uses_service", [False, True])


async def create(uses_service, expired, **options):
    """Store items under the key `k` that expired 1 ms ago, and the live one `z` behind them."""
    cluster = MemoryCluster()
    host = cluster.connect()
    table, store = (
        host.table(await host.create_table("t", expiry=UNTIL, **options)),
        cluster.stores[host],
    )
    until_s = store.wall_ms() // 1000 + 60.25
    await table.batch_put([("k", LIVE | {"name": n, "until": until_s}, None, n) for n in expired])
    await table.put("k", LIVE, sort_key="z")
    assert await table.get("k", sort_key=expired[0])
    await passing(until_s - store.wall_ms() / 1000 + 0.001)
    client = serve(host) if uses_service else host
    return store, client, client.table("t")


def list_ranges(table, **options):
    return (
        table.query("k", **options),
        table.scan(**options),
        table.query_index("by-kind", "a", **options),
        table.scan(index="by-kind", **options),
    )


def require_item(value):
    if value is None:
        raise ConditionFailed(None)
    return KEEP


@both_paths
@virtually
async def test_no_read_returns_an_expired_item(uses_service):
    _, client, table = await create(uses_service, "a", indexes=[BY_KIND], change_log=True)
    assert await table.get("k", sort_key="a") is None
    assert await table.batch_get([("k", "a"), ("k", "z")]) == [None, LIVE]
    assert await client.read([(table, "k", "a"), (table, "k", "z")]) == [None, LIVE]
    assert await client.transact(lambda tx: tx.get(table, "k", sort_key="a")) is None
    for records in list_ranges(table):
        assert [each.value async for each in records] == [LIVE]
    assert (await anext(table.watch(existing=True))).sort_key == b"z"
    with pytest.raises(NotFound):
        await table.expires_at("k", sort_key="a")


@both_paths
@pytest.mark.parametrize("options", [{}, {"indexes": [BY_KIND], "change_log": True}])
@virtually
async def test_no_write_sees_an_expired_item(uses_service, options):
    _, client, table = await create(uses_service, "abcdefg", **options)
    with pytest.raises(ConditionFailed) as failed:
        await table.put("k", 1, sort_key="a", condition=bool)
    assert failed.value.value is None
    with pytest.raises(TransactionCancelled) as cancelled:
        await client.write([Action(table, "k", require_item, name) for name in "abz"])
    assert [bool(reason) for reason in cancelled.value.reasons] == [True, True, False]
    results = [
        await table.put("k", 1, sort_key="a", if_absent=True),
        await table.put("k", 1, sort_key="b"),
        await table.update("k", lambda old: old or 1, sort_key="c"),
        *await table.batch_put([("k", 1, 0, "d")]),
        *await client.write([Action(table, "k", lambda old: old or 1, name) for name in "ef"]),
    ]
    assert [(each.old, each.new) for each in results] == [(None, 1)] * 6
    assert (await table.delete("k", sort_key="g")).old is None
    await client.flush()
    for log in await client.list_logs("t"):
        records = await read_whole_log(client, log)
        for name in "abcdef":
            _, expiry, insert = (each for each in records if each.sort_key == name.encode())
            assert (expiry.is_expiry, expiry.old["name"], expiry.new) == (True, name, None)
            assert (insert.is_expiry, insert.old, insert.new) == (False, None, 1)


@virtually
async def test_an_unchecked_clock_makes_no_write_delete_an_item():
    store, _, table = await create(False, "a")
    store.is_time_checked = lambda: False
    with pytest.raises(Unavailable):
        await table.put("k", 1, sort_key="a", if_absent=True)
    assert (await table._show_expired().get("k", sort_key="a"))["name"] == "a"


@pytest.mark.slow
@both_paths
@virtually
async def test_the_first_item_behind_expired_ones_takes_full_pages(uses_service):
    store, _, table = await create(uses_service, [*map(str, range(1000))], indexes=[BY_KIND])
    # With the stall, no single request has the time to read past all of them.
    store.stalls_s = lambda kind, id: 0.5 * (kind == "page")
    for timeout_ms, pages_max in ((60_000, 35), (8000, 60)):
        for records in list_ranges(table, limit=1, timeout_ms=timeout_ms):
            store.requests.clear()
            assert [each.value async for each in records] == [LIVE]
            assert store.requests["page"] <= pages_max
