"""Runs on release 0.4.0: `field_types_client.py SEEDS write|meet`."""

import sys
from datetime import UTC, datetime
from uuid import UUID

import pytest

from dynamo_client import CannotDecode, Composite, Field, Index, sync

UNTIL = datetime(2100, 1, 1, tzinfo=UTC)
PLAIN = {
    "number": {"shop": "north", "n": 1, "until": UNTIL.timestamp(), "id": UUID(int=1)},
    "datetime": {"shop": "north", "n": 2, "until": UNTIL, "id": UUID(int=2)},
}
"""That release accepts a datetime in a number expiry, and ignores it."""


def write(tables: sync.Transactions) -> None:
    index = Index("joined", Composite(("shop", Field("n", "number"))))
    tables.create_table("plain", indexes=[index], expiry=Field("until", "number"))
    for key, value in PLAIN.items():
        tables.table("plain").put(key, value)


def meet(tables: sync.Transactions) -> None:
    """Its archiver, maintainer and doctor go on with the other tables only after CannotDecode."""
    assert tables.list_tables() == ["expiring", "plain", "typed"]
    for name in "typed", "expiring":
        table = tables.table(name)
        for call, *arguments in (
            (tables.describe_table, name),
            (tables.alter_table, name, lambda spec: spec),
            (tables.drop_table, name),
            (table.get, "0"),
            (table.put, "new", {"boolean": True}),
            (table.delete, "0"),
        ):
            with pytest.raises(CannotDecode):
                call(*arguments)
    assert tables.table("plain").get("number") == PLAIN["number"]
    tables.use_nodes()
    typed = tables.table("typed")
    typed.put("0", typed.delete("0").old)


if __name__ == "__main__":
    with sync.connect(sys.argv[1], timeout_ms=20_000) as db:
        {"write": write, "meet": meet}[sys.argv[2]](db.transactions)
