"""Every public call works as a client's first one after a rewind.

The calls are found by inspection, and each has a connection of its own. The connection was in use
before or not, and learns of the rewind during the call or from an earlier one.
"""

import asyncio
from collections.abc import AsyncIterable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from inspect import getmembers, isawaitable, isfunction, signature

import pytest

from dynamo_client import Action, Index, connect, sync, sync_backups
from dynamo_node import Embedded

pytestmark = [pytest.mark.integration, pytest.mark.slow]

OPENERS = {
    sync.Database: lambda db: db,
    sync.Session: lambda db: db.session(),
    sync.Table: lambda db: db.table("plain"),
    sync.StrongTable: lambda db: db.strong("registers"),
    sync.TableMapping: lambda db: db.mapping("mapped"),
    sync.TransactionalTable: lambda db: db.transactions.table("orders"),
    sync.Transactions: lambda db: db.transactions,
}
OMITTED = {
    "they never return": ("maintain", "wait_for_restore"),
    "they run other calls": ("submit", "wait"),
    "they need regions": (
        "add_region",
        "evict_region",
        "init_region",
        "remove_region",
        "move_table",
    ),
    "they need authorization": ("grant", "convert_grants"),
    "it needs a write that failed": ("outcome",),
}
TABLE_CHANGES = ("alter_table", "drop_table", "create_index", "drop_index")
VALUE = {"shelf": "top"}


def list_calls(kind):
    names = [name for name, _ in getmembers(kind, isfunction) if not name.startswith("_")]
    return sorted(set(names).difference(*OMITTED.values()))


async def resolve(result):
    return await result if isawaitable(result) else result


def create_tables(db):
    db.create_table("plain")
    db.create_table("documents", conflict_rule="crdt")
    db.create_table("registers", conflict_rule="strong")
    for name in "mapped", "clear", "popitem":
        db.mapping(name)["pop"] = 1
    for name in TABLE_CHANGES:
        db.create_table(f"plain_{name}")
        db.transactions.create_table(name, indexes=[Index("shelf", "shelf")])
    return db.transactions.create_table(
        "orders", indexes=[Index("shelf", "shelf")], change_log=True
    )


def copy_item(orders, transaction):
    transaction.put(orders, "copy", VALUE)
    return transaction.get(orders, "kept")


def bind(db, kind, name, log):
    """Return the call with an argument for each required parameter, and the options it needs."""
    subject, orders, table = OPENERS[kind](db), db.transactions.table("orders"), "plain"
    if kind is sync.Table and name in ("counter", "map", "set"):
        subject = db.table("documents")
    elif name in ("clear", "popitem"):
        subject = db.mapping(name)
    elif name in (*TABLE_CHANGES, "create_table"):
        table = name if kind is sync.Transactions else f"plain_{name}"
    elif kind is sync.Transactions:
        table = "orders"
    elif name in ("strong", "mapping", "group"):
        table = {"strong": "registers", "mapping": "mapped", "group": kind.__name__}[name]
    arguments = {
        **dict.fromkeys(("name", "table"), table),
        **dict.fromkeys(("value", "new"), VALUE),
        "values": {name: VALUE},
        "writes": [(name, VALUE)],
        "key": name,
        "keys": [name],
        "old": None,
        "ttl": "1h",
        "fn": partial(copy_item, orders) if name == "transact" else lambda _: VALUE,
        "change": lambda spec: spec._replace(metadata="changed"),
        "index": Index("other", "shelf") if name == "create_index" else "shelf",
        "leases": db.strong("registers"),
        "items": [(orders, "kept")],
        "actions": [Action(orders, key, lambda _: VALUE) for key in ("one", "other")],
        "log": log,
        "shard": 0,
        "node": db.ring().names[0],
    }
    _, *parameters = signature(getattr(kind, name)).parameters.values()
    named = [it for it in parameters if it.kind not in (it.VAR_KEYWORD, it.VAR_POSITIONAL)]
    required = [it for it in named if it.default is it.empty]
    options = {"ttl": "1h"} if "touch" in name or table == "plain_alter_table" else {}
    options |= {"slow_ms": 1000} if name == "configure_log" else {}
    return lambda: getattr(subject, name)(*(arguments[it.name] for it in required), **options)


async def complete(call):
    """Make a call, and use its result if that is lazy."""
    result = await resolve(call())
    if hasattr(result, "begin"):
        await resolve(result.begin())
    elif hasattr(result, "__aenter__"):
        async with result:
            pass
    elif hasattr(result, "__enter__"):
        with result:
            pass
    elif isinstance(result, AsyncIterable):
        await anext(aiter(result), None)
    elif isinstance(result, Iterator):
        next(result, None)


async def complete_without_loop(call):
    """Hide the test's event loop from a blocking call, which would otherwise find and use it."""
    loop = asyncio.get_running_loop()
    asyncio._set_running_loop(None)
    try:
        await complete(call)
    finally:
        asyncio._set_running_loop(loop)


@pytest.mark.rotating(6)
@pytest.mark.parametrize("history", ["unaware", "aware", "aware and unused"])
@pytest.mark.parametrize("is_blocking", [True, False], ids=["blocking", "asyncio"])
@pytest.mark.parametrize("kind", OPENERS)
async def test_every_call_works_first_after_a_rewind(kind, is_blocking, history, tmp_path):
    store, calls, clients = Embedded(tmp_path, initial_partitions=8), {}, []
    async with AsyncExitStack() as stack:
        admin = stack.enter_context(sync.connect(store, timeout_ms=30_000, session=True))
        log = create_tables(admin).log
        admin.transactions.table("orders").put("kept", VALUE)
        admin.mapping("mapped")["expires_at"] = VALUE
        for each in sync.Table, sync.StrongTable, sync.TransactionalTable:
            OPENERS[each](admin).put("expires_at", VALUE)
        for name in list_calls(kind):
            if is_blocking:
                db = stack.enter_context(sync.connect(store, timeout_ms=30_000, session=True))
            else:
                db = await stack.enter_async_context(
                    connect(store, timeout_ms=30_000, session=True)
                )
            clients.append(db)
            if "unused" not in history:
                assert await resolve(db.transactions.table("orders").get("kept")) == VALUE
            if hasattr(OPENERS[kind](db), name):
                calls[name] = bind(db, kind, name, log)
        # This blocks the loop, so the asyncio clients cannot learn of the rewind meanwhile.
        sync_backups.mark_restored(admin)
        for db in () if history == "unaware" else clients:
            await resolve(db.table("plain").get("kept"))
            await resolve(db.tables())
        run = complete_without_loop if is_blocking else complete
        errors = await asyncio.gather(*map(run, calls.values()), return_exceptions=True)
    failed = [f"{name}: {error!r}" for name, error in zip(calls, errors, strict=True) if error]
    assert not failed, "\n".join(failed)


def test_a_blocking_transaction_works_after_and_across_a_rewind(tmp_path):
    """Unlike the other calls, it runs partly in the caller's thread, which has no event loop."""
    store = Embedded(tmp_path, initial_partitions=8)
    with sync.connect(store, timeout_ms=30_000) as db:
        db.transactions.create_table("orders")
        orders = db.transactions.table("orders")
        orders.put("count", 0)

        def increment(transaction, rewinds=False):
            count = transaction.get(orders, "count")
            if rewinds:
                sync_backups.mark_restored(db)
            transaction.put(orders, "count", count + 1)

        with sync.connect(store, timeout_ms=30_000) as admin:
            sync_backups.mark_restored(admin)
        db.tables()
        db.transactions.transact(increment)
        db.transactions.transact(partial(increment, rewinds=True))
        assert orders.get("count") == 2
