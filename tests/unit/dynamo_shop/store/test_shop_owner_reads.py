"""The shop's reads pass `pr` equal to the table's current R, unless they choose otherwise."""

import inspect
from dataclasses import replace
from typing import Any

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo_client import Table
from dynamo_shop.store.owner_reads import require_owners


class EchoTable:
    def __getattr__(self, name: str) -> Any:
        return lambda *_, **options: options.get("pr")


def test_every_method_with_the_option_gets_it() -> None:
    table = require_owners(EchoTable(), lambda: TableConfig("t", TableId(1), pr=1))  # type: ignore[arg-type]
    methods = inspect.getmembers(Table, inspect.isfunction)
    names = [name for name, each in methods if "pr" in inspect.signature(each).parameters]
    public = [name for name in (*names, "counter", "set", "map") if not name.startswith("_")]
    assert {name: getattr(table, name)("key") for name in public} == dict.fromkeys(public, 2)


def test_it_follows_the_settings_and_yields_to_the_caller() -> None:
    config = TableConfig("t", TableId(1), pr=1)
    table: Any = require_owners(EchoTable(), lambda: config)  # type: ignore[arg-type]
    assert (table.get("key", pr=0), table.get("key", r=1)) == (0, None)
    config = replace(config, r=3)
    assert table.get("key") == 3
    config = replace(config, sloppy=False, pr=None)
    assert table.get("key", pr=0) is None
