"""Refuse the options of eventually consistent tables that other tables would ignore.

`--strict` and `--blocking-repair` need no check: a majority of the owners always provides both.
Nor does `--blind`: a write to these tables never reads first.
"""

from dynamo.errors import InvalidQuorum, InvalidRequest
from dynamo.transactions.storage.layout import name_items
from dynamo.transactions.table_model import TableModel
from dynamo_client.database import Database


def check_quorum(db: Database, table: str | TableModel, option: str, quorum: int | None) -> None:
    """Raise InvalidQuorum unless the option is absent, or is the majority that is used."""
    if isinstance(table, str):
        name, stored = table, table
    else:
        name, stored = table.info.name, name_items(table.info.name)
    config = db.view().by_name.get(stored)
    if quorum is not None and (config is None or quorum != config.r):
        raise InvalidQuorum(f"{name} always uses a majority of its owners; omit {option} {quorum}")


def refuse_context(table: str, context: bytes | None) -> None:
    """Raise InvalidRequest for `--context`."""
    if context is not None:
        raise InvalidRequest(
            f"{table} has no siblings, so a write replaces its value; omit --context"
        )
