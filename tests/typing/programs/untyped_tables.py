"""A correct program without type parameters, like those written for earlier releases."""

import json
from typing import Any

from dynamo_client import (
    JSON,
    RAW,
    Action,
    Change,
    Changes,
    Codec,
    Conflict,
    Database,
    Entries,
    Entry,
    Group,
    Item,
    Record,
    Records,
    StrongChange,
    StrongEntry,
    StrongItem,
    StrongTable,
    StrongWrite,
    Table,
    Transaction,
    TransactionalTable,
    Write,
    Written,
    typed,
)

TEXT: Codec = Codec("text", str.encode, bytes.decode)
MAYBE_NUMBER: Codec = typed(int | None)


def increment(count: int) -> int:
    return count + 1


def encode(value: object) -> bytes:
    return json.dumps(value).encode()


async def eventual(table: Table, leases: StrongTable, writes: list[Write]) -> None:
    item: Item = await table.update("k", lambda values: sum(values) + 1)
    entries: Entries = table.scan()
    entry: Entry = await anext(entries)
    changes: Changes = table.watch()
    change: Change = await anext(changes)
    group: Group[Change] = table.group("g", leases)
    print(item.value["a"], entry.value + 1, change.values[0].a, group)
    rows: list[tuple[object, ...]] = [("k", 1), ("l", "two", b"")]
    await table.batch_put(rows)
    await table.batch_put([*writes, ("k", 1), Write("l", "two")])
    await table.set("k").add(1)
    print((await table.map("k").register("r").get()).upper())


async def strong(table: StrongTable, writes: list[StrongWrite], failed: Conflict) -> None:
    item: StrongItem = await table.update("k", increment)
    entry: StrongEntry = await anext(table.scan())
    change: StrongChange = await anext(table.watch())
    print(item.get() + 1, item.get({})["a"], item.get(0).a, entry.value.a, change.value.a)
    await table.put("k", None, condition=lambda old: old["a"] > 1)
    await table.batch_put(writes)
    print(failed.item.get()["a"])


async def transactional(table: TransactionalTable, transaction: Transaction) -> Action:
    written: Written = await table.update("k", increment)
    records: Records = table.scan(after=Record(b"k"))
    record: Record = await anext(records)
    print(written.new + 1, record.value["a"], (await table.get("k"))["a"])
    print((await table.batch_get(["k"]))[0]["a"], (await transaction.get(table, "k"))["a"])
    return Action(table, "k", lambda old: old + 1)._replace(sort_key="s")


async def inferred(db: Database, codec: Any) -> None:
    await db.table("t", RAW).put("k", bytearray(1))
    await db.strong("s").update("k", lambda count: count + 1)
    await db.strong("s", JSON).update("k", increment)
    await db.strong("s", codec).update("k", increment)
    await db.strong("s", Codec("own", encode, bytes.decode)).update("k", increment)
    await db.table("t", codec).update("k", lambda values: values[0] + 1)
    print((await db.transactions.table("x").get("k"))["a"])
    await eventual(db.table("t", typed(int)), db.strong("s", typed(str)), [])  # not module-level
