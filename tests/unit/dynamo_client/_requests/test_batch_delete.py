"""`batch_delete` takes any number of keys, and each item ends as a single delete could have."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from fakes.cluster import FakeCluster, fake_cluster, hang_up, linked, lost_answer, refuse

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.kv import PUT
from dynamo.messages.strong import STRONG_PUT, STRONG_PUTS
from dynamo_client import (
    Database,
    DynamoError,
    InvalidRequest,
    OutcomeUnknown,
    ReadCache,
    Unavailable,
    connect,
)
from dynamo_client._cluster import calls
from dynamo_client._requests.batch import deletes, items
from dynamo_client.codecs import RAW

KEYS = [f"k{number}" for number in range(12)]
each_kind = pytest.mark.parametrize("name", ["cart", "catalog", "document", "ledger"])
pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeCluster]:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 60_000.0)
    monkeypatch.setattr(calls, "FAILOVER_MS_MAX", 60_000.0)
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        await linked(db)
        yield db


async def fill(db: Database, name: str, **options: Any) -> Any:
    table: Any = (db.strong if name == "ledger" else db.table)(name, **options)
    for key in KEYS:
        if name == "document":
            await table.counter(key, w=3).add()
        else:
            await table.put(key, 1, w=None if name == "ledger" else 3)
    return table


async def delete_all(table: Any, keys: list[str]) -> None:
    results = await table.batch_delete(keys)
    assert [isinstance(each, DynamoError) for each in results] == [False] * len(keys), results


async def list_present(table: Any) -> list[str]:
    found = await table.batch_get(KEYS, r=2 if table.name == "catalog" else None)
    return [key for key, item in zip(KEYS, found, strict=True) if item.found]


@each_kind
async def test_deletes_are_sent_as_batches_and_clear_the_cache(
    cluster: FakeCluster, db: Database, name: str
) -> None:
    table = await fill(db, name, cache=ReadCache("1h"))
    assert await list_present(table) == KEYS
    singles = cluster.requests(PUT), cluster.requests(STRONG_PUT)
    await delete_all(table, [*KEYS[1:], "missing", KEYS[1]])
    assert await list_present(table) == KEYS[:1]
    assert (cluster.requests(PUT), cluster.requests(STRONG_PUT)) == singles


@each_kind
@pytest.mark.parametrize("rule", [hang_up, lost_answer])
async def test_a_lost_coordinator_fails_no_delete(
    cluster: FakeCluster, db: Database, name: str, rule: Any
) -> None:
    table, lost = await fill(db, name), list[object]()

    def lose_first(*arguments: Any) -> None:
        for node in cluster.nodes:
            cluster[node].clear()
        lost.append(rule(*arguments))

    for node in cluster.nodes:
        cluster[node].rule(STRONG_PUTS if name == "ledger" else BATCH_PUT, lose_first)
    await delete_all(table, KEYS)
    assert (len(lost), await list_present(table)) == (1, [])


async def test_a_refused_batch_continues_as_single_deletes(
    cluster: FakeCluster, db: Database
) -> None:
    table = await fill(db, "cart")
    for node in cluster.nodes:
        cluster[node].rule(BATCH_PUT, refuse(Failure(Code.NOT_SERVING, "stopping")))
    await delete_all(table, KEYS)
    assert await list_present(table) == []


@pytest.mark.parametrize("name", ["cart", "ledger"])
async def test_every_key_is_checked_before_the_first_part(db: Database, name: str) -> None:
    table, many = await fill(db, name), [f"missing {number}" for number in range(1000)]
    for wrong in "", 7, ("k", "s", "t"), ("k", "s" * 2000):
        with pytest.raises(InvalidRequest):
            await table.batch_delete([*KEYS, *many, wrong])
    with pytest.raises(InvalidRequest, match="list"):
        await table.batch_delete(KEYS[0])
    assert await list_present(table) == KEYS
    await delete_all(table, [*KEYS[:6], *many, *KEYS[6:]])
    assert await list_present(table) == []


@pytest.mark.parametrize("w", [0, 99, "all"])
async def test_an_invalid_w_is_refused_even_for_missing_items(db: Database, w: Any) -> None:
    for table in db.table("cart"), db.session().table("cart"):
        with pytest.raises(InvalidRequest, match="W="):
            await table.batch_delete(KEYS, w=w)


async def test_an_outage_ends_the_call_after_one_part() -> None:
    error = OutcomeUnknown(Failure(Code.DEADLINE_EXCEEDED, "late", unknown=True), "id")

    async def fail(part: list[tuple[bytes, bytes]]) -> list[DynamoError]:
        return [error] * len(part)

    results: Any = await deletes.delete_in_parts([(b"%d" % n, b"") for n in range(2500)], fail)
    assert (len(results), results.count(error)) == (2500, 1000)
    assert all(
        isinstance(each, Unavailable) and not each.failure.unknown for each in results[1000:]
    )


async def test_siblings_and_values_beyond_a_batch_read_are_deleted(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = await fill(db, "cart")
    await db.table("cart", RAW).batch_put([(key, b"\xc1" * 100) for key in KEYS], w=3)
    with monkeypatch.context() as patch:
        patch.setattr(items, "BATCH_BYTES_MAX", 500)
        await delete_all(table, KEYS)
    assert await list_present(table) == []


async def test_a_session_reads_its_deletes(db: Database) -> None:
    await fill(db, "cart")
    session = db.session()
    await delete_all(session.table("cart"), KEYS)
    assert not any(await db.session(session.token()).table("cart").batch_get(KEYS, r=1))
