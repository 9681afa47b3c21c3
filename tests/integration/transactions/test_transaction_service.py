"""Restricted users reach transactional tables through the nodes, by the tables' own names."""

import asyncio
import json
from collections.abc import AsyncIterator
from decimal import Decimal
from typing import Any

import pytest
from clusters.secure_cluster import TIMEOUT_MS, SecureCluster, secure_cluster
from samples.direct_grant_samples import list_direct_grants
from typer.testing import CliRunner

from dynamo.transactions.dynamodb.definition import TableDefinition
from dynamo_client import (
    KEEP,
    RAW,
    Action,
    ConditionFailed,
    Field,
    Index,
    InvalidRequest,
    PermissionDenied,
    RateLimited,
    TableExists,
    TokenMismatch,
    TransactionCancelled,
    UnknownIndex,
    UnknownTable,
)
from dynamo_client.cli import app

pytestmark = pytest.mark.slow

BY_CITY = Index("by-city", "city", Field(("stats", "age"), "number"))


@pytest.fixture
async def cluster() -> AsyncIterator[SecureCluster]:
    async with secure_cluster() as cluster:
        yield cluster


def refuse(old: object) -> None:
    raise ConditionFailed(old)


async def test_a_grant_on_the_name_gives_the_whole_api(cluster: SecureCluster) -> None:
    key = await cluster.add_user("alice", ("admin", "people", ""), ("admin", "other", ""))
    async with cluster.connect(key) as db:
        tx = db.transactions
        info = await tx.create_table("people", change_log=True, metadata={"fee": Decimal("1.5")})
        assert info == await cluster.root.transactions.describe_table("people")
        await tx.create_table("other")
        with pytest.raises(TableExists):
            await tx.create_table("other")
        people, other = tx.table("people"), tx.table("other")

        values = [{"city": "Oslo", "stats": {"age": Decimal(at)}} for at in range(300)]
        await asyncio.gather(
            *(people.put("p", value, sort_key=f"{at:03}") for at, value in enumerate(values))
        )
        await tx.create_index("people", BY_CITY)
        assert [each.value async for each in people.query("p")] == values
        assert [each.value async for each in people.scan()] == values
        found = [each async for each in people.query_index("by-city", "Oslo", lt=290, reverse=True)]
        assert [each.value for each in found] == values[289::-1]
        rest = people.query_index("by-city", "Oslo", after=found[1], limit=5)
        assert [each.value async for each in rest] == values[289:294]
        assert len([each async for each in people.scan(index="by-city")]) == 300
        with pytest.raises(UnknownIndex):
            await anext(people.query_index("missing", "Oslo"))

        await asyncio.gather(*(other.update("n", lambda n: (n or 0) + 1) for _ in range(20)))
        written = await other.put("n", 0)
        assert (written.old, written.new) == (20, 0)
        with pytest.raises(ConditionFailed) as failed:
            await other.delete("n", condition=lambda n: n == 1)
        assert failed.value.value == 0
        with pytest.raises(InvalidRequest, match="city"):
            await people.put("q", {"city": 7, "stats": {"age": 1}})
        with pytest.raises(TransactionCancelled) as cancelled:
            await tx.write([Action(other, "n", lambda _: 5), Action(people, "q", refuse)])
        assert [type(each) for each in cancelled.value.reasons] == [type(None), ConditionFailed]
        assert await tx.read([(other, "n"), (people, "q")]) == [0, None]

        await tx.flush()
        assert info.log is not None
        pages = [await tx.read_log(info.log, shard) for shard in range(info.log.shards)]
        assert sum([await tx.log_position(info.log, at) for at in range(info.log.shards)]) == 300
        assert all(each.new in values for page in pages for each in page.records)
        await tx.drop_table("other")
        assert await tx.list_tables() == ["people"]
    actions = await cluster.root.security.read_audit("n1", "actions")
    assert ("alice", "drop transactional table", "done") in [
        (each.user, each.action, each.result) for each in actions
    ]


async def test_users_are_isolated(cluster: SecureCluster) -> None:
    root = cluster.root.transactions
    keys = {}
    for name in ("alice", "bob"):
        await root.create_table(name)
        keys[name] = await cluster.add_user(name)
        await root.grant(name, name, "write")
    async with cluster.connect(keys["alice"]) as alice, cluster.connect(keys["bob"]) as bob:
        own, foreign = alice.transactions.table("alice"), alice.transactions.table("bob")
        for attempt in (
            foreign.get("k"),
            anext(foreign.scan()),
            alice.transactions.write([Action(own, "k", lambda _: 1), Action(foreign, "k", refuse)]),
            alice.transactions.describe_table("bob"),
            alice.transactions.drop_table("alice"),
            alice.strong("tx.alice").get("k"),
            alice.strong("tx-commits").put("1", b""),
        ):
            with pytest.raises(PermissionDenied):
                await attempt
        assert await alice.transactions.list_tables() == ["alice"]

        def once(old: object) -> object:
            return refuse(old) if old else 1

        for db, name in ((alice, "alice"), (bob, "bob")):
            actions = [Action(db.transactions.table(name), "k", once)]
            assert await db.transactions.write(actions, token="order-1") is not None
            assert await db.transactions.write(actions, token="order-1") is None
            with pytest.raises(TokenMismatch):
                await db.transactions.write(actions, token="order-1", fingerprint=b"other")
    denials = await cluster.root.security.read_audit("n1", "denials")
    assert any("alice has no read access to table bob" in each.detail for each in denials)


async def test_prefixes_and_checks(cluster: SecureCluster) -> None:
    for name in ("orders", "prices"):
        await cluster.root.transactions.create_table(name)
    key = await cluster.add_user("eu", ("write", "orders", "eu/"), ("read", "prices", ""))
    async with cluster.connect(key) as db:
        orders, prices = db.transactions.table("orders"), db.transactions.table("prices")
        await db.transactions.write(
            [Action(orders, "eu/1", lambda _: 1), Action(prices, "tea", lambda _: KEEP)]
        )
        assert [each.value async for each in orders.query("eu/1")] == [1]
        for attempt in (orders.put("us/1", 1), anext(orders.scan()), prices.put("tea", 1)):
            with pytest.raises(PermissionDenied):
                await attempt


async def test_a_name_means_the_plain_table_if_there_is_one(cluster: SecureCluster) -> None:
    await cluster.root.transactions.create_table("cart")
    plain = await cluster.add_user("plain", ("write", "cart", ""))
    transactional = await cluster.add_user("transactional")
    await cluster.root.transactions.grant("transactional", "cart", "write")
    async with cluster.connect(plain) as one, cluster.connect(transactional) as other:
        await one.table("cart").put("k", 1)
        await other.transactions.table("cart").put("k", 2)
        for attempt in (one.transactions.table("cart").get("k"), other.table("cart").get("k")):
            with pytest.raises(PermissionDenied):
                await attempt


async def test_a_new_plain_table_cannot_take_over_grants(cluster: SecureCluster) -> None:
    root = cluster.root
    await root.transactions.create_table("accounts")
    key = await cluster.add_user("shop", ("write", "accounts", ""))
    await cluster.add_user("other", ("write", "tx:accounts", ""))
    for access, prefix in ("read", ""), ("write", "eu/"), ("write", ""):
        with pytest.raises(InvalidRequest, match="tx:accounts"):
            await root.create_table("accounts")
        await root.security.grant("shop", access, "tx:accounts", prefix=prefix)
    await root.create_table("accounts")
    async with cluster.connect(key) as db:
        assert (await db.transactions.table("accounts").put("alice", 70)).new == 70


async def test_a_plain_tables_admin_cannot_gain_the_transactional_one(
    cluster: SecureCluster,
) -> None:
    await cluster.root.transactions.create_table("cart")
    async with cluster.connect(await cluster.add_user("plain", ("admin", "cart", ""))) as db:
        with pytest.raises(PermissionDenied, match="tx:cart"):
            await db.drop_table("cart")
        await cluster.root.transactions.drop_table("cart")
        await db.drop_table("cart")


async def test_a_name_like_an_internal_one_covers_no_other_table(cluster: SecureCluster) -> None:
    root, key = cluster.root.transactions, await cluster.add_user("alice")
    await root.grant("alice", "tx.notes", "write")
    for name in ("tx.notes", "notes"):
        await root.create_table(name)
    async with cluster.connect(key) as db:
        await db.transactions.table("tx.notes").put("k", 1)
        with pytest.raises(PermissionDenied):
            await db.transactions.table("notes").get("k")


@pytest.mark.parametrize("tables", ["a", "ab"])
async def test_a_token_applies_once_across_changes_of_grants(
    cluster: SecureCluster, tables: str
) -> None:
    root, security = cluster.root.transactions, cluster.root.security
    for name in tables:
        await root.create_table(name)
    key = await cluster.add_user("alice", *[("write", name, "") for name in tables])
    async with cluster.connect(key) as db:
        add = [Action(db.transactions.table(name), "k", lambda n: (n or 0) + 1) for name in tables]
        assert await db.transactions.write(add, token="private")
        await security.grant("alice", "write", "tx-tokens")
        assert await db.transactions.write(add, token="private") is None
        assert await db.transactions.write(add, token="shared")
        await security.revoke("alice", "write", "tx-tokens")
        assert await db.transactions.write(add, token="shared") is None
        assert await db.transactions.write(add, token="last")
        await security.grant("alice", "admin", "*")
    async with cluster.connect(key) as db:
        add = [Action(db.transactions.table(name), "k", lambda n: (n or 0) + 1) for name in tables]
        assert await db.transactions.write(add, token="last") is None
    assert await root.table("a").get("k") == 3


async def test_items_of_a_dynamodb_table_are_checked(cluster: SecureCluster) -> None:
    spec = TableDefinition((("id", "S"),)).to_spec()
    await cluster.root.transactions.create_table("orders", metadata=spec.metadata)
    async with cluster.connect(await cluster.add_user("eu", ("write", "orders", "eu/"))) as db:
        orders, own = db.transactions.table("orders"), {"id": {"S": "eu/1"}}
        for item in (
            7,
            {"id": "eu/1"},
            {"id": {"S": "us/1"}},
            {"total": {"N": "1"}},
            own | {"total": {"N": "one"}},
            own | {1: {"N": "1"}},
            own | {"map": {"M": {b"name": {"N": "1"}}}},
        ):
            with pytest.raises(InvalidRequest, match="orders is a DynamoDB table"):
                await orders.put("eu/1", item)
        assert await orders.get("eu/1") is None
        await orders.put("eu/1", own | {"total": {"N": "1.50"}})
        assert await orders.get("eu/1") == own | {"total": {"N": "1.5"}}


async def test_a_limit_on_the_name_holds_for_both_engines(cluster: SecureCluster) -> None:
    await cluster.root.transactions.create_table("orders")
    key = await cluster.add_user("alice", ("write", "orders", ""))
    await cluster.root.security.limit_table("orders", 1)
    async with cluster.connect(key) as alice:
        for db in (alice, cluster.root):
            for timeout_ms in (300, 1500, 7500):  # on a slow machine, the first may merely time out
                db.transactions.timeout_ms = timeout_ms
                puts = [db.transactions.table("orders").put(f"k{at}", at) for at in range(50)]
                results = await asyncio.gather(*puts, return_exceptions=True)
                if any(isinstance(result, RateLimited) for result in results):
                    break
            else:
                pytest.fail(f"no put was rate limited: {results}")


async def test_a_dropped_tables_log_stays_with_its_readers(cluster: SecureCluster) -> None:
    root = cluster.root.transactions
    info = await root.create_table("notes", change_log=True)
    assert info.log is not None
    former = await cluster.add_user("former", ("read", "notes", ""))
    await root.drop_table("notes")
    successor = await cluster.add_user("successor", ("read", "notes", ""))
    async with cluster.connect(former) as one, cluster.connect(successor) as other:
        assert (await one.transactions.read_log(info.log, 0)).is_closed
        assert await other.transactions.list_logs() == []
        with pytest.raises(UnknownTable):
            await other.transactions.read_log(info.log, 0)


async def test_direct_grants_work_until_they_are_converted(cluster: SecureCluster) -> None:
    async def dynamo(line: str) -> Any:
        words = ["--seeds", cluster.seeds, "--timeout-ms", str(TIMEOUT_MS), "--json", *line.split()]
        environment = cluster.client_tls("root").environment()
        result = await asyncio.to_thread(CliRunner().invoke, app, words, env=environment)
        return json.loads(result.stdout)

    root = cluster.root.transactions
    long = "x" * 200
    for name in ("accounts", "cart"):
        await root.create_table(name)
    await cluster.root.create_table("tx.plain")
    direct = [
        each for name in ("accounts", "cart", long) for each in list_direct_grants(name, "write")
    ]
    key = await cluster.add_user("old", *direct, ("read", "tx.plain", ""))
    once = {"token": "t", "fingerprint": b"request"}
    await root.write([Action(root.table("accounts"), "k", lambda _: 1)], **once)
    async with cluster.connect(key) as db:
        accounts = db.transactions.table("accounts")
        assert await db.transactions.write([Action(accounts, "k", lambda _: 2)], **once) is None
        assert (await accounts.update("k", lambda n: n + 1)).new == 2
        assert (await db.strong("tx.accounts", RAW).get("k")).found

        assert not (await dynamo("role convert --dry-run"))["changed"]
        assert (await dynamo("doctor"))["checks"]["grants"] == "warning"
        assert (await dynamo("role convert"))["changed"]
        assert (await dynamo("doctor"))["checks"]["grants"] == "ok"
        grants = (await cluster.root.security.describe())["roles"]["old"]
        assert await db.transactions.write([Action(accounts, "k", lambda _: 9)], **once) is None
        assert {each["table"] for each in grants} == {"accounts", "tx:cart", long, "tx.plain"}
        assert (await accounts.update("k", lambda n: n + 1)).new == 3
        with pytest.raises(PermissionDenied):
            await db.strong("tx.accounts", RAW).get("k")
