"""The kind and settings of a running cluster's table."""

from typing import Any, NamedTuple

from dynamo.config import TableConfig
from dynamo.model.effective_tables import get_effective_settings
from dynamo.security.transactional import QUALIFIER
from dynamo.transactions.storage.layout import name_items
from dynamo_client import Database, TableSpec, UnknownTable


class TableTemplate(NamedTuple):
    """What it takes to create a table that behaves like another."""

    name: str
    config: TableConfig
    """Of a transactional table, that of its items."""
    spec: TableSpec | None = None
    """None unless it is a transactional or DynamoDB table."""

    @property
    def kind(self) -> str:
        """`transactional`, or the conflict rule."""
        return self.config.conflict_rule if self.spec is None else "transactional"

    def list_settings(self) -> dict[str, Any]:
        """Return the arguments of `create_table`."""
        settings = get_effective_settings(self.config)
        unused = ["n"] if self.config.regions else ["regions", "quorum"]
        return {
            name: each for name, each in settings.items() if name not in ("name", "id", *unused)
        }


async def fetch_template(db: Database, name: str) -> TableTemplate:
    """Describe a table of any kind; `tx:NAME` selects a transactional one. Raises DynamoError."""
    await db.tables()  # refreshes the view
    tables, short = db.view().by_name, name.removeprefix(QUALIFIER)
    if name in tables:
        return TableTemplate(name, TableConfig(**get_effective_settings(tables[name])))
    if (items := tables.get(name_items(short))) is None:
        raise UnknownTable(f"no table is called {name!r}; see `dynamo table list`")
    info = await db.transactions.describe_table(short)
    return TableTemplate(short, TableConfig(**get_effective_settings(items)), info.spec)
