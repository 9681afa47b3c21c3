"""Tombstones and expiring values of every table kind, which a later release must remove."""

from collections.abc import Iterator
from itertools import product
from typing import Any

from store_sample import CHECKPOINTED, LOGGED

from dynamo_client import sync

RULES = ("siblings", "lww", "crdt", "strong")
"""Each table is named after its kind."""
TRANSACTIONAL, DYNAMODB = "transactional", "dynamodb"
HOUR_S, YEAR_S = 3600, 365 * 86_400
TTLS_S = {"deleted": None, "hour": HOUR_S, "permanent": None, "year": YEAR_S, "extended": HOUR_S}
"""The first TTL of each group of items."""
SURVIVORS = ("permanent", "year", "extended")
ITEMS_PER_GROUP = 3
PAGED_ITEMS = 300


def list_keys(*groups: str) -> set[bytes]:
    items = (*_list_items(CHECKPOINTED), *_list_items(LOGGED))
    return {key.encode() for group, key, _ in items if group in groups}


def create_expiring_tables(db: sync.Database) -> None:
    for rule in RULES:
        db.create_table(rule, conflict_rule=rule)
    db.transactions.create_table(TRANSACTIONAL, expiry=sync.Field("expires", "number"))


def write_expiring(db: sync.Database, stage: str) -> None:
    tables = [db.table("siblings"), db.table("lww"), db.strong("strong")]
    documents, transactional = db.table("crdt"), db.transactions.table(TRANSACTIONAL)
    now_s = int(db.time_ms() / 1000)
    for group, key, ttl_s in _list_items(stage):
        ttl = f"{ttl_s}s" if ttl_s else None
        for table in tables:
            table.put(key, key, ttl=ttl)
        documents.counter(key, ttl=ttl).add()
        transactional.put(key, {"expires": now_s + ttl_s} if ttl_s else {})
        if group == "deleted":
            for table in (*tables, documents, transactional):
                table.delete(key)
        elif group == "extended":
            for table in (*tables, documents):
                assert table.touch(key, ttl=f"{YEAR_S}s")
            transactional.put(key, {"expires": now_s + YEAR_S})


def fill_due_pages(db: sync.Database) -> None:
    """Give one key so many expiring items that their queue in the due index has stored pages."""
    key = min(list_keys("hour"))
    for number in range(PAGED_ITEMS):
        db.table("lww").put(key, number, sort_key=str(number), ttl=f"{HOUR_S}s")


def write_expiring_dynamodb(client: Any, now_s: int) -> None:
    """Write the items of both stages."""
    client.create_table(
        TableName=DYNAMODB,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )
    expiry = {"Enabled": True, "AttributeName": "expires"}
    client.update_time_to_live(TableName=DYNAMODB, TimeToLiveSpecification=expiry)

    def put(key: str, ttl_s: int | None) -> None:
        fields = {"expires": {"N": str(now_s + ttl_s)}} if ttl_s else {}
        client.put_item(TableName=DYNAMODB, Item={"id": {"S": key}, **fields})

    for group, key, ttl_s in (*_list_items(CHECKPOINTED), *_list_items(LOGGED)):
        put(key, ttl_s)
        if group == "deleted":
            client.delete_item(TableName=DYNAMODB, Key={"id": {"S": key}})
        elif group == "extended":
            put(key, YEAR_S)


def _list_items(stage: str) -> Iterator[tuple[str, str, int | None]]:
    for (group, ttl_s), number in product(TTLS_S.items(), range(ITEMS_PER_GROUP)):
        yield group, f"{group}/{stage}/{number}", ttl_s
