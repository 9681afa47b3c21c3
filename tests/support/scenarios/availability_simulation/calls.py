"""Every public call of the client on every kind of table, as functions of a key.

A call raises only if the store has failed it: a false condition is a success.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo.config import TableConfig
from dynamo.records.operation_token import encode_operation
from dynamo_client import (
    Action,
    ConditionFailed,
    Conflict,
    Database,
    Index,
    NotFound,
    ReadCache,
    Write,
)
from scenarios.call_results import check_batch, drain

Call = Callable[[str], Awaitable[object]]
Calls = dict[str, Call]

TTL = "1h"
PAGE = 3
POLL_MS = 50
LOCK_WAIT_MS = 20_000
STORED_KEYS = tuple(f"stored {number}" for number in range(24))
ORDERS, LEASES, SETTINGS = "orders", "leases", "settings"
"""The tables that are not named after their kind."""


def list_tables(is_sloppy: bool) -> tuple[TableConfig, ...]:
    weak = ("siblings", "lww", "crdt")
    return (
        *(TableConfig(it, id, 3, 2, 2, it, sloppy=is_sloppy) for id, it in enumerate(weak, 1)),
        *(
            TableConfig(name, id, conflict_rule="strong")
            for id, name in enumerate(("strong", LEASES, SETTINGS), 4)
        ),
    )


async def store_items(db: Database, kind: str) -> None:
    """Prepare a kind's table, with an item for each of STORED_KEYS."""
    if kind in ("siblings", "lww", "strong"):
        table = db.strong(kind) if kind == "strong" else db.table(kind)
        await check_batch(table.batch_put([Write(key, 1, ttl=TTL) for key in STORED_KEYS]))
    elif kind == "crdt":
        for key in STORED_KEYS:
            await db.table(kind).map(key, ttl=TTL).register("name").put(1)
    elif kind in ("transactional", "restricted"):
        indexes = [Index("by-shelf", "shelf")]
        await db.transactions.create_table(ORDERS, indexes=indexes, change_log=True, exist_ok=True)
        rows = [(key, {"shelf": key}) for key in STORED_KEYS]
        await check_batch(db.transactions.table(ORDERS).batch_put(rows))


def build_calls(db: Database, kind: str) -> Calls:
    """The kind `restricted` needs a client that lets the nodes run its transactions."""
    return {f"{kind} {name}": call for name, call in KINDS[kind](db).items()}


# Steps that several kinds share


async def _allow_false_condition(call: Awaitable[object]) -> None:
    with suppress(Conflict, ConditionFailed, NotFound, KeyError):
        await call


def _list_neighbours(key: str) -> list[str]:
    return [key + side for side in "xyz"]


def _increment(old: int | None) -> int:
    return (old or 0) + 1


async def _watch(table: Any, _: str) -> None:
    changes = table.watch()
    await changes.begin()
    await changes.poll(POLL_MS)


async def _consume(db: Database, table: Any, key: str) -> None:
    async with table.group(key, db.strong(LEASES), slices=1) as changes:
        await changes.poll(POLL_MS)


async def _write_buffered(table: Any, value: object, key: str) -> None:
    async with table.batch_writer() as writer:
        await writer.put(f"{key}x", value)
        await writer.flush()
        await writer.delete(f"{key}y")


async def _memoize(table: Any, key: str) -> None:
    @table.memoize(TTL, name="length")
    async def measure(text: str) -> int:
        return len(text)

    await measure(key)


async def _lock(table: Any, key: str) -> None:
    lock = table.lock(f"lock {key}", ttl="10s", wait_ms=LOCK_WAIT_MS)
    assert await lock.acquire(), f"the lock {key!r} was never free"
    try:
        lock.check()
        await lock.locked()
    finally:
        await lock.release()


async def ask_outcome(db: Database, table: str, key: str) -> str:
    id, operation = db.view().by_name[table].id, db._operations.new_operation(0)
    return await db.outcome(encode_operation(id, key.encode(), b"", operation))


def _build_reads(db: Database, table: Any) -> Calls:
    return {
        "get": table.get,
        "batch get": lambda key: check_batch(table.batch_get([key, *STORED_KEYS[:PAGE]])),
        "expires at": lambda key: _allow_false_condition(table.expires_at(key)),
        "query": lambda key: drain(table.query(key)),
        "scan": lambda _: drain(table.scan(limit=PAGE)),
        "watch": partial(_watch, table),
        "group": partial(_consume, db, table),
    }


def _build_deletes(table: Any) -> Calls:
    return {
        "delete": lambda key: table.delete(f"{key}x"),
        "batch delete": lambda key: check_batch(table.batch_delete(_list_neighbours(key))),
    }


def _build_puts(table: Any, value: object) -> Calls:
    return {
        "put": lambda key: table.put(key, value),
        "batch put": lambda key: check_batch(
            table.batch_put([(each, value) for each in _list_neighbours(key)])
        ),
        "batch writer": partial(_write_buffered, table, value),
    }


def _build_touches(table: Any) -> Calls:
    return {
        "touch": lambda key: table.touch(key, ttl=TTL),
        "get and touch": lambda key: table.get_and_touch(key, ttl=TTL),
    }


# The kinds


def _build_plain(name: str, db: Database) -> Calls:
    table, session = db.table(name, merge=max if name == "siblings" else None), db.session()

    async def use_session(key: str) -> None:
        await session.table(name).put(f"session {key}", 1)
        await db.session(session.token()).table(name).get(f"session {key}", r=1)

    return {
        **_build_reads(db, table),
        **_build_puts(table, 1),
        **_build_deletes(table),
        **_build_touches(table),
        "update": lambda key: table.update(key, lambda _: 1),
        "repairing get": lambda key: table.get(key, blocking_repair=True),
        "cached get": db.table(name, cache=ReadCache("100ms")).get,
        "memoize": partial(_memoize, table),
        "session": use_session,
        "outcome": partial(ask_outcome, db, name),
    }


def _build_documents(db: Database) -> Calls:
    table = db.table("crdt")

    async def change_atomically(key: str) -> None:
        async with table.map(key).atomic() as page:
            await page.map("author").register("name").put(key)
            await page.set("tags").add(key)

    calls = {
        **_build_reads(db, table),
        **_build_deletes(table),
        **_build_touches(table),
        "outcome": partial(ask_outcome, db, "crdt"),
        "atomic": change_atomically,
        "counter add": lambda key: table.counter(f"counter {key}").add(1),
        "counter get": lambda key: table.counter(f"counter {key}").get(),
        "set add": lambda key: table.set(f"set {key}").add(1),
        "set remove": lambda key: table.set(f"set {key}").remove(1),
        "set clear": lambda key: table.set(f"set {key}").clear(),
        "set get": lambda key: table.set(f"set {key}").get(),
        "map remove": lambda key: table.map(key).remove("name"),
        "map clear": lambda key: table.map(key).clear(),
        "map get": lambda key: table.map(key).get(),
        "field get": lambda key: table.map(key).counter("visits").get(),
        "flag enable": lambda key: table.map(key).flag("new").enable(),
        "flag disable": lambda key: table.map(key).flag("new").disable(),
        "flag get": lambda key: table.map(key).flag("new").get(),
    }
    for part in ("register", "maximum", "minimum"):

        def find(key: str, part: str = part) -> Any:
            return getattr(table.map(key), part)(part)

        calls[f"{part} put"] = lambda key, find=find: find(key).put(1)
        calls[f"{part} get"] = lambda key, find=find: find(key).get()
        calls[f"{part} clear"] = lambda key, find=find: find(key).clear()
    return calls


def _build_strong(db: Database) -> Calls:
    table = db.strong("strong")
    return {
        **_build_reads(db, table),
        **_build_puts(table, 1),
        **_build_deletes(table),
        **_build_touches(table),
        "update": lambda key: table.update(key, _increment),
        "increment": table.increment,
        "create": lambda key: _allow_false_condition(table.put(key, 1, if_absent=True)),
        "compare and set": lambda key: _allow_false_condition(table.compare_and_set(key, 1, 1)),
        "prepare": table.prepare,
        "outcome": partial(ask_outcome, db, "strong"),
        "cached get": db.strong("strong", cache=ReadCache("100ms")).get,
        "memoize": partial(_memoize, table),
        "lock": partial(_lock, table),
    }


def _build_mapping(db: Database) -> Calls:
    mapping = db.mapping(SETTINGS)
    return {
        "get": mapping.get,
        "get many": lambda key: mapping.get_many(_list_neighbours(key)),
        "contains": mapping.contains,
        "expires at": lambda key: _allow_false_condition(mapping.expires_at(key)),
        "keys": lambda _: drain(mapping.keys()),
        "items": lambda _: drain(mapping.items()),
        "put": lambda key: mapping.set(key, 1),
        "set many": lambda key: mapping.set_many(dict.fromkeys(_list_neighbours(key), 1)),
        "add": lambda key: mapping.add(key, 1),
        "increment": mapping.increment,
        "expire": lambda key: mapping.expire(key, TTL),
        "pop": lambda key: mapping.pop(key, None),
        "delete": mapping.delete,
        "delete many": lambda key: mapping.delete_many(_list_neighbours(key)),
        "clear": lambda _: mapping.clear(),
        "memoize": partial(_memoize, mapping),
        "lock": partial(_lock, db.mapping(LEASES)),  # `clear` would delete it
    }


def _build_transactional(db: Database) -> Calls:
    transactions, row = db.transactions, {"shelf": "top"}
    table = transactions.table(ORDERS)

    async def move(key: str, transaction: Any) -> None:
        transaction.put(table, f"{key}x", await transaction.get(table, key) or row)
        transaction.delete(table, f"{key}y")

    async def read_old_value(key: str) -> object:
        return (await table.put(key, row)).old

    async def describe(_: str) -> None:
        await transactions.list_tables()
        await transactions.describe_table(ORDERS)
        await transactions.describe_regions(ORDERS)
        await transactions.measure_backfill(ORDERS)

    async def read_log(_: str) -> None:
        (log,) = await transactions.list_logs(ORDERS)
        await transactions.read_log(log, 0, limit=PAGE)
        await transactions.log_position(log, 0)

    return {
        **_build_reads(db, table),
        **_build_puts(table, row),
        **_build_deletes(table),
        "old value": read_old_value,
        "update": lambda key: table.update(
            key, lambda old: {"n": _increment((old or {}).get("n"))}
        ),
        "compare and set": lambda key: _allow_false_condition(table.compare_and_set(key, row, row)),
        "index query": lambda key: drain(table.query_index("by-shelf", key)),
        "transact": lambda key: db.transact(partial(move, key)),
        "write": lambda key: transactions.write(
            [Action(table, key + side, lambda _: row) for side in "ab"]
        ),
        "read": lambda key: transactions.read([(table, key), (table, f"{key}x")]),
        "read log": read_log,
        "describe": describe,
    }


def _build_cluster(db: Database) -> Calls:
    """Each key is new, and names a table or a user."""
    transactions, security, operator = db.transactions, db.security, asyncio.Lock()

    async def change_table(name: str) -> None:
        await db.create_table(name)
        await db.require_table(name)
        await db.alter_table(name, ttl="1d")
        await db.drop_table(name)

    async def change_transactional_table(name: str) -> None:
        await transactions.create_table(name)
        await transactions.create_index(name, Index("by-shelf", "shelf"))
        await transactions.drop_index(name, "by-shelf")
        await transactions.sweep(name)
        await transactions.drop_table(name)
        await transactions.flush()

    async def change_role(name: str) -> None:
        await security.create_role(name)
        await security.grant(name, "read", "lww")
        await transactions.grant(name, ORDERS, "read")
        await security.revoke(name, "read", "lww")
        await security.limit_table("lww", None)
        await security.drop_role(name)

    async def change_user(name: str) -> None:
        await security.create_role(name)
        await security.create_user(name)
        await security.add_role(name, name)
        await security.limit_user(name, 100)
        key = await security.create_key(name)
        await security.derive_signing_key(key.id, "20270101/local/dynamodb/aws4_request")
        await security.revoke_key(key)
        await security.remove_role(name, name)
        await security.drop_user(name)

    async def change(make: Call, key: str) -> None:
        """One operator makes the changes, and makes no other meanwhile."""
        if not operator.locked():
            async with operator:
                await make(key.replace(" ", "-"))

    return {
        "ping": lambda _: db.ping(),
        "status": lambda _: db.status(),
        "tables": lambda _: db.tables(),
        "active protocol": lambda _: db.active_protocol(),
        "whoami": lambda _: security.whoami(),
        "policy": lambda _: security.describe(),
        "report denials": lambda key: security.report_denials([(key, "host", "GetItem", "no")]),
        "change table": partial(change, change_table),
        "change transactional table": partial(change, change_transactional_table),
        "change role": partial(change, change_role),
        "change user": partial(change, change_user),
    }


KINDS: dict[str, Callable[[Database], Calls]] = {
    "siblings": partial(_build_plain, "siblings"),
    "lww": partial(_build_plain, "lww"),
    "crdt": _build_documents,
    "strong": _build_strong,
    "mapping": _build_mapping,
    "transactional": _build_transactional,
    "restricted": _build_transactional,
    "cluster": _build_cluster,
}
