"""Opens the table of carts, logins or a catalog, and creates it if it is missing."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from dynamo.codecs.keys import as_key
from dynamo.errors import InvalidRequest
from dynamo.model.table_config import SETTING_NAMES, TableConfig
from dynamo.transactions.errors import SettingsDiffer
from dynamo_client.database import Database

type Resolve = Callable[[], Awaitable[Database]]
"""Returns the caller's open connection."""

ID_BYTES_MAX = 1024
_SETTINGS = frozenset(SETTING_NAMES) - {"name", "id"}


class OwnTable(NamedTuple):
    """A table's name, and the settings with which it is created."""

    resolve: Resolve
    name: str
    settings: Mapping[str, Any]

    async def open(self) -> tuple[Database, TableConfig]:
        """Raises InvalidRequest if an existing table is of another kind."""
        if unknown := self.settings.keys() - _SETTINGS:
            raise InvalidRequest(
                f"unknown setting {min(unknown)} for {self.name}; use one of {sorted(_SETTINGS)}"
            )
        db = await self.resolve()
        if self.name not in db.view().by_name:
            await db._create_once(self.name, partial(self._create, db))
        table = db.view().table(self.name)
        rule = self.settings["conflict_rule"]
        if table.conflict_rule != rule:
            raise InvalidRequest(
                f"{self.name} has the conflict rule {table.conflict_rule}, but needs {rule}; "
                "choose the name of a new table"
            )
        return db, table

    async def _create(self, db: Database) -> None:
        with suppress(SettingsDiffer):  # an operator may have tuned it
            await db.create_table(self.name, exist_ok=True, **self.settings)


def require_overlap(table: TableConfig) -> None:
    """Raise InvalidRequest unless a strict read sees every strict write."""
    if table.r < table.r_overlapping:
        raise InvalidRequest(
            f"{table.name} needs R + W > N, so that reads see its removals; "
            f"run `dynamo table alter {table.name} r={table.r_overlapping}`"
        )


def check_text(name: str, value: object, bytes_max: int) -> None:
    """Raise InvalidRequest unless the value is a string of 1 to `bytes_max` bytes."""
    if not isinstance(value, str):
        raise InvalidRequest(f"{name} must be str, not {type(value).__name__}")
    if not 0 < len(as_key(value)) <= bytes_max:
        raise InvalidRequest(f"{name} must have 1 to {bytes_max} bytes, not {value!r:.100}")
