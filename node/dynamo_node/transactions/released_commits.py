"""Keeps a 0.2.0 client's commit records from taking a table's keys out of its regions.

That client runs transactions itself, and names the keys in `tx-commits`
(design/regions.md#no-user-data-in-shared-tables).
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from dynamo.config import TableConfig
from dynamo.errors import Code, DynamoError, Failure
from dynamo.messages.kv import Failed, failed
from dynamo.messages.registry import parse
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.placements import list_counts
from dynamo.model.system_tables import COMMITS
from dynamo.model.types import TableId
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo.transactions.storage.layout import name_items


def check_commit(raw: Any, tables: Mapping[TableId, TableConfig]) -> Failed | None:
    """Return the refusal of such a write, or None for any other message.

    A retry is not refused: its first attempt may have committed before a table moved.
    """
    if not raw or raw[0] != STRONG_PUT:
        return None
    with suppress(DynamoError):  # the kernel judges what is malformed
        put = parse(raw)
        assert isinstance(put, StrongPut), "the kind is that of StrongPut"
        commits = tables.get(put.table)
        if commits is None or commits.name != COMMITS or put.retried or not put.payload:
            return None
        marks = decode_envelope(put.payload).marks[-1:]
        named = {name_items(each.table): each.table for mark in marks for each in mark.secondaries}
        for table in tables.values():
            if table.name in named and not _list_slots(commits) <= _list_slots(table):
                problem = (
                    f"this client's transactions across tables would copy keys of "
                    f"{named[table.name]} to regions that do not store it; upgrade the client"
                )
                return failed(put.id, Failure(Code.INVALID_REQUEST, problem))
    return None


def _list_slots(table: TableConfig) -> set[int]:
    return {slot for slot, _ in list_counts(table.placement)}
