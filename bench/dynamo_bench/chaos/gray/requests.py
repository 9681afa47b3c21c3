"""The requests of a gray-failure run: every table kind through every interface that serves it.

Reads choose a random key. Writes use the keys in turn, so that none conflicts with another.
"""

import json
from collections.abc import Awaitable
from itertools import count
from random import Random
from typing import Any

import grpc

from dynamo_bench.chaos.gray.recorder import Request
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.dynamodb import ConnectionPool
from dynamo_client import MSGPACK, Action, Database, Index
from dynamo_protos import (
    kv_pb2,
    kv_pb2_grpc,
    strong_pb2,
    strong_pb2_grpc,
    transactions_pb2,
    transactions_pb2_grpc,
)

INTERFACES = PYTHON, BLOCKING, GRPC, GATEWAY = "Python", "blocking", "gRPC", "gateway"
SIBLINGS, LWW, CRDT, STRONG = "carts", "sessions", "counters", "ledger"
TRANSACTIONAL, DYNAMODB = "orders", "items"
TABLES = {
    SIBLINGS: {"id": 1, "conflict_rule": "siblings"},
    LWW: {"id": 2, "conflict_rule": "lww"},
    CRDT: {"id": 3, "conflict_rule": "crdt"},
    STRONG: {"id": 4, "conflict_rule": "strong"},
}
KEYS, SHELVES = 500, 100
PADDING = "x" * 200
FILL_IN_FLIGHT = 8


class Keys:
    """The keys of one table."""

    def __init__(self) -> None:
        self._rng, self._writes = Random(0), count()

    def pick_to_read(self) -> str:
        return str(self._rng.randrange(KEYS))

    def pick_to_write(self) -> str:
        return str(next(self._writes) % KEYS)

    def pick_shelf(self) -> str:
        return str(self._rng.randrange(SHELVES))


async def fill_tables(db: Database, gateway: ConnectionPool) -> None:
    """Create the transactional and the DynamoDB table, and write every key of every table."""
    info = await db.transactions.create_table(TRANSACTIONAL, indexes=[Index("by-shelf", "shelf")])
    index = {"IndexName": "by-shelf", "Projection": {"ProjectionType": "ALL"}}
    definition = _encode(
        TableName=DYNAMODB,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=_hash_key("id"),
        AttributeDefinitions=[{"AttributeName": n, "AttributeType": "S"} for n in ("id", "shelf")],
        GlobalSecondaryIndexes=[index | {"KeySchema": _hash_key("shelf")}],
    )
    await gateway.create_table(DYNAMODB, definition)

    async def write(key: str) -> None:
        for table in db.table(SIBLINGS), db.table(LWW), db.strong(STRONG):
            await table.put(key, PADDING)
        await db.table(CRDT).counter(key).add(1)
        await db.transactions.table(info).put(key, _build_order(key))
        await gateway.call(b"PutItem", _encode(TableName=DYNAMODB, Item=_build_item(key)))

    await for_each(map(str, range(KEYS)), write, in_flight=FILL_IN_FLIGHT)


def build_python_requests(
    db: Database, writer: Database, keys: dict[str, Keys]
) -> dict[str, Request]:
    """`writer` is a connection that never reads, and so learns less about the nodes."""
    carts, counters, ledger = db.table(SIBLINGS), db.table(CRDT), db.strong(STRONG)
    orders, order_keys = db.transactions.table(TRANSACTIONAL), keys[TRANSACTIONAL]

    def change_order() -> Action:
        key = order_keys.pick_to_write()
        return Action(orders, key, lambda _: _build_order(key))

    async def query_index() -> object:
        return [each async for each in orders.query_index("by-shelf", order_keys.pick_shelf())]

    return {
        "siblings get": lambda: carts.get(keys[SIBLINGS].pick_to_read()),
        "siblings update": lambda: carts.update(keys[SIBLINGS].pick_to_write(), lambda _: PADDING),
        "lww get": lambda: db.table(LWW).get(keys[LWW].pick_to_read()),
        "lww put": lambda: writer.table(LWW).put(keys[LWW].pick_to_write(), PADDING),
        "CRDT get": lambda: counters.counter(keys[CRDT].pick_to_read()).get(),
        "CRDT add": lambda: counters.counter(keys[CRDT].pick_to_write()).add(1),
        "strong get": lambda: ledger.get(keys[STRONG].pick_to_read()),
        "strong update": lambda: ledger.update(keys[STRONG].pick_to_write(), lambda _: PADDING),
        "transactional get": lambda: orders.get(order_keys.pick_to_read()),
        "index query": query_index,
        "transaction": lambda: db.transactions.write([change_order(), change_order()]),
    }


def build_grpc_requests(channel: grpc.aio.Channel, keys: dict[str, Keys]) -> dict[str, Request]:
    kv: Any = kv_pb2_grpc.KVStub(channel)
    strong: Any = strong_pb2_grpc.StrongKVStub(channel)
    tx: Any = transactions_pb2_grpc.TransactionsStub(channel)
    value = MSGPACK.encode(PADDING)

    def to_read(table: str) -> dict[str, Any]:
        return {"table": table, "key": keys[table].pick_to_read().encode()}

    def to_write(table: str) -> dict[str, Any]:
        return {"table": table, "key": keys[table].pick_to_write().encode()}

    async def update_cart() -> None:
        item = to_write(SIBLINGS)
        found = await kv.Get(kv_pb2.GetRequest(**item))
        await kv.Put(kv_pb2.PutRequest(**item, value=value, context=found.context))

    def change_order() -> transactions_pb2.TxAction:
        item = to_write(TRANSACTIONAL)
        order = MSGPACK.encode(_build_order(item["key"].decode()))
        put = transactions_pb2.TxValue(msgpack_value=order)
        return transactions_pb2.TxAction(item=transactions_pb2.TxKey(**item), put=put)

    async def transact() -> None:
        actions = change_order(), change_order()
        response = await tx.Write(transactions_pb2.TxWriteRequest(actions=actions))
        if not response.committed:
            raise RuntimeError(f"the transaction was cancelled: {response}")

    return {
        "siblings update": update_cart,
        "lww get": lambda: kv.Get(kv_pb2.GetRequest(**to_read(LWW))),
        "lww put": lambda: kv.Put(kv_pb2.PutRequest(**to_write(LWW), value=value)),
        "CRDT get": lambda: kv.Get(kv_pb2.GetRequest(**to_read(CRDT))),
        "CRDT add": lambda: kv.Change(kv_pb2.ChangeRequest(**to_write(CRDT), count=1)),
        "strong get": lambda: strong.Get(strong_pb2.StrongGetRequest(**to_read(STRONG))),
        "strong put": lambda: strong.Put(
            strong_pb2.StrongPutRequest(**to_write(STRONG), value=value)
        ),
        "transactional get": lambda: tx.Get(
            transactions_pb2.TxGetRequest(item=transactions_pb2.TxKey(**to_read(TRANSACTIONAL)))
        ),
        "transaction": transact,
    }


def build_gateway_requests(gateway: ConnectionPool, keys: Keys) -> dict[str, Request]:
    def call(operation: str, **members: Any) -> Awaitable[object]:
        return gateway.call(operation.encode(), _encode(**members))

    def change_item() -> dict[str, Any]:
        return {
            "TableName": DYNAMODB,
            "Key": {"id": {"S": keys.pick_to_write()}},
            "UpdateExpression": "ADD changes :one",
            "ExpressionAttributeValues": {":one": {"N": "1"}},
        }

    return {
        "GetItem": lambda: call(
            "GetItem", TableName=DYNAMODB, Key={"id": {"S": keys.pick_to_read()}}
        ),
        "PutItem": lambda: call(
            "PutItem", TableName=DYNAMODB, Item=_build_item(keys.pick_to_write())
        ),
        "UpdateItem": lambda: call("UpdateItem", **change_item()),
        "index Query": lambda: call(
            "Query",
            TableName=DYNAMODB,
            IndexName="by-shelf",
            KeyConditionExpression="shelf = :shelf",
            ExpressionAttributeValues={":shelf": {"S": keys.pick_shelf()}},
        ),
        "Scan": lambda: call("Scan", TableName=DYNAMODB, Limit=5),
        "TransactWriteItems": lambda: call(
            "TransactWriteItems", TransactItems=[{"Update": change_item()} for _ in range(2)]
        ),
    }


_REVISIONS = count()
"""Makes each write a change, because the engine may skip one that changes nothing."""


def _build_order(key: str) -> dict[str, str]:
    return {"id": key, "shelf": str(int(key) % SHELVES), "note": f"{next(_REVISIONS)}{PADDING}"}


def _build_item(key: str) -> dict[str, Any]:
    return {name: {"S": text} for name, text in _build_order(key).items()}


def _hash_key(attribute: str) -> list[dict[str, str]]:
    return [{"AttributeName": attribute, "KeyType": "HASH"}]


def _encode(**members: Any) -> bytes:
    return json.dumps(members).encode()
