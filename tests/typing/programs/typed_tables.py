"""Typed tables of every kind. The functions are type-checked, never called."""

import pickle
from dataclasses import dataclass

import msgspec  # noqa: F401
import pydantic  # noqa: F401

from dynamo_client import (
    KEEP,
    Action,
    Codec,
    Database,
    DynamoError,
    Item,
    StrongItem,
    StrongTable,
    StrongWrite,
    Table,
    Transaction,
    TransactionalTable,
    Write,
    typed,
)


@dataclass
class Product:
    stock: int


TEA = Product(stock=1)


def pick(siblings: list[Product]) -> Product:
    return siblings[0]


async def pick_later(siblings: list[Product]) -> Product:
    return siblings[0]


def count(siblings: list[Product]) -> int:
    return len(siblings)


def restock(product: Product | None) -> Product:
    return Product(stock=product.stock + 1 if product else 1)


async def conveniences(db: Database) -> None:
    table = db.strong("t", typed(Product))
    async with table.batch_writer() as writer:
        await writer.put("k", TEA)
        await writer.put("k", 1)  # wrong
    cached = table.memoize("1m")(pick_later)
    print((await cached([TEA])).stock)
    print((await cached([TEA])).stok)  # wrong
    await cached(1)  # wrong
    await cached.invalidate([TEA])
    await cached.invalidate(1)  # wrong


async def eventual(db: Database) -> None:
    table = db.table("t", typed(Product))
    await table.put("k", TEA)
    await table.put("k", {"stock": 1})  # wrong
    print((await table.get("k")).value.stock)
    print((await table.get("k")).value.stok)  # wrong
    print((await table.get("k")).values[0].stok)  # wrong
    await table.update("k", pick)
    await table.update("k", pick_later)
    await table.update("k", count)  # wrong
    await table.update("k", restock)  # wrong
    print((await table.update("k", pick)).value.stok)  # wrong
    await table.batch_put([("k", TEA), ("l", TEA, b""), Write("m", TEA, ttl="1h")])
    await table.batch_put([("k", 1)])  # wrong
    await table.batch_put([Write("k", 1)])  # wrong
    for item in await table.batch_get(["k"]):
        if not isinstance(item, DynamoError):
            print(item.value.stok)  # wrong
    print((await anext(table.query("k"))).value.stok)  # wrong
    print((await anext(table.scan())).value.stok)  # wrong
    print((await anext(table.watch())).value.stok)  # wrong
    async with table.group("g", db.strong("s", typed(Product))) as changes:
        print((await anext(changes)).value.stok)  # wrong
    await db.session().table("t", typed(Product)).put("k", 1)  # not module-level  # wrong
    await db.table("t", typed(list[Product])).put("k", [TEA])
    await db.table("t", typed(list[Product])).put("k", TEA)  # wrong
    await db.table("t", Codec[Product]("pickle", pickle.dumps, pickle.loads)).put("k", 1)  # wrong


async def merged(db: Database) -> None:
    table = db.table("t", typed(Product), merge=pick)
    await table.update("k", restock)
    await table.update("k", pick)  # wrong
    await table.update("k", lambda old: Product(stock=old.stock))  # wrong
    print((await table.get("k")).value.stok)  # wrong
    await db.table("t", typed(Product), merge=pick_later).update("k", restock)
    await db.table("t", typed(Product), merge=pick_later).put("k", 1)  # wrong
    db.table("t", typed(Product), merge=count)  # wrong
    db.table("t", typed(Product), merge=restock)  # wrong
    db.session().table("t", typed(Product), merge=count)  # not module-level  # wrong
    await db.table("t", merge=lambda values: sorted(set().union(*values))).put("k", ["tea"])


async def documents(db: Database) -> None:
    table = db.table("t", typed(Product))
    await table.set("k").add(TEA)
    await table.set("k").add(1)  # wrong
    await table.set("k").remove(1)  # wrong
    print((await table.map("k").set("s").get()).pop().stok)  # wrong
    await table.map("k").map("m").register("r").put(TEA)
    await table.map("k").map("m").register("r").put(1)  # wrong
    print((await table.map("k").register("r").get()).stok)  # wrong
    async with table.map("k").atomic() as change:
        await change.register("r").put(1)  # wrong


async def strong(db: Database) -> None:
    table = db.strong("s", typed(Product))
    await table.put("k", TEA, condition=lambda old: old is None or old.stock > 0)
    await table.put("k", 1)  # wrong
    await table.put("k", TEA, condition=lambda old: old.stock > 0)  # wrong
    await table.delete("k", condition=lambda old: old is None or old.stok)  # wrong
    item = await table.get("k")
    print(item.value.stock, item.get(TEA).stock)
    print(item.value.stok)  # wrong
    print(item.get(TEA).stok)  # wrong
    print(item.get().stock)  # wrong
    await table.update("k", restock)
    await table.update("k", lambda old: 1)  # wrong
    await table.update("k", lambda old: Product(stock=old.stock))  # wrong
    await table.compare_and_set("k", None, TEA)
    await table.compare_and_set("k", 1, TEA)  # wrong
    await table.compare_and_set("k", TEA, 1)  # wrong
    await table.batch_put([("k", TEA, 0), StrongWrite("l", TEA)])
    await table.batch_put([StrongWrite("k", 1)])  # wrong
    for each in await table.batch_get(["k"]):
        if not isinstance(each, DynamoError):
            print(each.value.stok)  # wrong
    print((await anext(table.query("k"))).value.stok)  # wrong
    print((await anext(table.scan())).value.stok)  # wrong
    print((await anext(table.watch())).value.stok)  # wrong
    async with table.group("g", table) as changes:
        print((await anext(changes)).value.stok)  # wrong
    async with table.lock("k", holder=TEA) as lock:
        await table.put("k", lock.token)  # wrong
    table.lock("k", holder="me")  # wrong
    await table.with_codec(typed(int)).put("k", TEA)  # not blocking  # wrong


async def transactional(db: Database, transaction: Transaction) -> None:
    table = db.transactions.table("x", typed(Product))
    totals = db.transactions.table("y", typed(int))
    await table.put("k", TEA, condition=lambda old: old is None or old.stock > 0)
    await table.put("k", 1)  # wrong
    await table.delete("k", condition=lambda old: old.stock > 0)  # wrong
    await table.compare_and_set("k", TEA, 1)  # wrong
    print((await table.get("k")).stock)  # wrong
    if product := await table.get("k"):
        print(product.stock)
        print(product.stok)  # wrong
    await table.update("k", lambda old: KEEP if old else None)
    await table.update("k", lambda old: 1)  # wrong
    if written := (await table.update("k", restock)).new:
        print(written.stok)  # wrong
    for each in await table.batch_get(["k"]):
        if each is not None and not isinstance(each, DynamoError):
            print(each.stok)  # wrong
    print((await anext(table.query("k"))).value.stok)  # wrong
    print((await anext(table.query_index("i", 1))).value.stok)  # wrong
    print((await anext(table.scan())).value.stok)  # wrong
    await table.batch_put([("k", TEA)])
    await table.batch_put([("k", 1)])  # wrong
    await table.put("k", TEA, ttl="1h")  # wrong
    print((await anext(table.watch())).value.stok)  # wrong
    print((await anext(table.group("g", db.strong("s")))).value.stok)  # wrong
    transaction.put(table, "k", TEA)
    transaction.put(table, "k", 1)  # wrong
    print((await transaction.get(table, "k")).stock)  # wrong
    actions = [Action(table, "k", restock), Action(totals, "k", lambda old: (old or 0) + 1)]
    await db.transactions.write(actions)
    await db.transactions.write([Action(totals, "k", restock)])  # wrong


async def annotated(
    plain: Table[Product],
    with_merge: Table[Product, Product | None],
    ledger: StrongTable[Product],
    orders: TransactionalTable[Product],
    checked: TransactionalTable[Product, Product | None],
) -> tuple[Item[Product], StrongItem[Product]]:
    await plain.put("k", 1)  # wrong
    await with_merge.update("k", pick)  # wrong
    await ledger.update("k", restock)
    await ledger.put("k", 1)  # wrong
    print((await orders.get("k")).stok)  # wrong
    print((await checked.get("k")).stock)  # wrong
    return await plain.get("k"), await ledger.get("k")


async def pass_tables(db: Database) -> None:
    codec = typed(Product)
    plain, with_merge = db.table("t", codec), db.table("t", codec, merge=pick)
    ledger, orders = db.strong("s", codec), db.transactions.table("x", codec)
    await annotated(plain, with_merge, ledger, orders, orders)  # not module-level
    await annotated(with_merge, with_merge, ledger, orders, orders)  # wrong
    other = db.strong("s", typed(int))
    await annotated(plain, with_merge, other, orders, orders)  # wrong
