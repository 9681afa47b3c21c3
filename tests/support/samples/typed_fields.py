"""A table with an index on each extended field type, and a datetime as its expiry."""

from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Any
from uuid import UUID

from dynamo.transactions.field_types import EXTENDED_TYPES
from dynamo.transactions.schema import TableSpec, normalize_spec
from dynamo_client import Composite, Database, Field, Index

_FIELDS = {kind: Field(kind, kind) for kind in EXTENDED_TYPES}
SPEC = normalize_spec(
    TableSpec(
        (
            *(Index(kind, field) for kind, field in _FIELDS.items()),
            Index("joined", Composite(("shop", _FIELDS["boolean"])), _FIELDS["datetime"]),
        ),
        expiry=Field("until", "datetime"),
    )
)
ITEMS: dict[str, dict[str, Any]] = {
    str(at): {
        "shop": "north",
        "datetime": datetime(2030, 1, 1, 12, 0, 0, at, timezone(timedelta(hours=at))),
        "date": date(1969, 12, 28 + at),
        "time": time(at, 30, 0, 7),
        "timedelta": timedelta(days=at - 2, microseconds=1),
        "uuid": UUID(int=2**128 - 1 - at),
        "boolean": at % 2 == 0,
        "until": datetime(2100, 1, 1 + at, tzinfo=UTC),
    }
    for at in range(4)
}


async def create_typed(db: Database, name: str) -> None:
    await db.transactions.create_table(name, **SPEC._asdict())


async def check_typed(db: Database, name: str) -> None:
    """Assert that the table has SPEC, and that each index and the expiry cover ITEMS."""
    assert (await db.transactions.describe_table(name)).spec == SPEC
    table = db.transactions.table(name)
    assert {each.key.decode(): each.value async for each in table.scan()} == ITEMS
    for key, item in ITEMS.items():
        assert await table.expires_at(key) == item["until"]
        for kind in EXTENDED_TYPES:
            found = {each.key.decode() async for each in table.query_index(kind, item[kind])}
            assert found == {other for other in ITEMS if ITEMS[other][kind] == item[kind]}
    joined = table.query_index("joined", ["north", True])
    assert [each.key async for each in joined] == [b"2", b"0"]
