"""`dynamo batch-put` and `batch-get`: many items of one table, as lines of JSON.

    {"key": "alice", "value": ["apples"], "sort_key": "", "context": "AZQBgaxu…", "ttl": "30d"}

Of a line only key and value must be there. What `batch-get --json` prints has the same names. In a
strong table "if_version" takes the place of "context".
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import IO, Any

from dynamo.errors import DynamoError, InvalidRequest, KeyTooLarge
from dynamo.inputs.errors import InputError
from dynamo.inputs.records import Record, read_records, respell_fields
from dynamo.inputs.source import open_source
from dynamo.messages.batch import BATCH_BYTES_MAX, BATCH_ITEMS_MAX
from dynamo_client._requests.batch.operations import Write
from dynamo_client._requests.ttl import ttl_ms_of
from dynamo_client.backups.transfer.rows import encode_field, parse_key
from dynamo_client.cli.output import (
    DONE,
    NOT_FOUND,
    as_json,
    context_from,
    context_text,
    lenient,
    shown,
    status_of,
)
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database
from dynamo_client.item import Item
from dynamo_client.strong import Conflict, StrongItem, StrongTable
from dynamo_client.table import Table

NAMES = ("key", "value", "sort_key", "context", "if_version", "ttl")


async def get(db: Database, table: str, keys: list[str], strict: bool) -> CommandResult:
    """Each key's values; not found if one is missing, else as bad as the worst item."""
    status, results, lines, notes = DONE, list[dict[str, Any]](), list[str](), list[str]()
    over = _opened(db, table, strict)
    for first in range(0, len(keys), BATCH_ITEMS_MAX):
        names = keys[first : first + BATCH_ITEMS_MAX]
        found: Sequence[Item | StrongItem | DynamoError] = await over.batch_get(names)
        for key, item in zip(names, found, strict=True):
            told: dict[str, Any] = {"key": key, "sort_key": ""}
            if not isinstance(item, DynamoError):
                told |= _found(item)
                lines += [f"{key}: {shown(value)}" for value in told["values"]]
                if not item.found:
                    notes.append(f"{key!r} is not in {table}")
                    status = max(status, NOT_FOUND)
            else:
                told |= as_json(item)
                notes.append(f"{key}: {item}")
                status = max(status, status_of(item))
            results.append(told)
    return CommandResult(status, {"table": table, "results": results}, lines, tuple(notes))


async def put(
    db: Database, table: str, batches: list[list[Write]], blind: bool, strict: bool
) -> CommandResult:
    """Write all; each in place of what its context covers, or of what is there now."""
    results, notes, status = list[dict[str, Any]](), list[str](), DONE
    over = _opened(db, table, strict)
    wrong, name = (int, "if_version") if isinstance(over, Table) else (bytes, "context")
    if any(isinstance(write.context, wrong) for writes in batches for write in writes):
        raise InvalidRequest(f"a line for {table} has no {name}: strong tables have versions")
    for writes in batches:
        if not blind and isinstance(over, Table):
            writes = await _in_place_of_what_is_there(over, writes)
        written: Sequence[bytes | int | DynamoError] = await over.batch_put(writes)
        for write, after in zip(writes, written, strict=True):
            told = {"key": write.key, "sort_key": write.sort_key}
            if isinstance(after, DynamoError):
                told |= as_json(after)
                if isinstance(after, Conflict):
                    told |= {"outcome": "not applied", **_found(after.item)}
                notes.append(f"{write.key}: {after}")
                status = max(status, status_of(after))
            elif isinstance(after, int):
                told |= {"outcome": "applied", "version": after}
            else:
                told |= {"outcome": "applied", "context": context_text(after)}
            results.append(told)
    fates = Counter(str(told.get("outcome", "not applied")) for told in results)
    summary = [f"{count} {fate}" for fate, count in sorted(fates.items())]
    return CommandResult(status, {"table": table, "results": results}, summary, tuple(notes))


def _opened(db: Database, table: str, strict: bool) -> Table | StrongTable:
    if db.is_strong(table):
        return db.strong(table, lenient())
    return db.table(table, lenient(), strict=strict)


def _found(item: Item | StrongItem) -> dict[str, Any]:
    if isinstance(item, Item):
        return {"found": item.found, "values": item.values, "context": context_text(item.context)}
    values = [item.value] if item.found else []
    return {"found": item.found, "values": values, "version": item.version}


async def _in_place_of_what_is_there(table: Table, writes: list[Write]) -> list[Write]:
    """Those that name no context get that of what is there. Raises what a read of it raised."""
    unread = [write for write in writes if write.context is None]
    found = await table.batch_get([(write.key, write.sort_key) for write in unread])
    contexts = {}
    for write, item in zip(unread, found, strict=True):
        if not isinstance(item, Item):
            raise item
        contexts[write.key, write.sort_key] = item.context
    return [
        write._replace(context=contexts.get((write.key, write.sort_key), write.context))
        for write in writes
    ]


def batched(stream: IO[bytes]) -> Iterator[list[Write]]:
    """The lines, as many at a time as a batch holds; an item that comes again begins another.
    Raises InvalidRequest with the number of the line that is wrong."""
    batch: list[Write] = []
    items: set[tuple[str, str]] = set()
    size = 0
    for write, write_size in _read_writes(stream):
        item = (write.key, write.sort_key)
        size += write_size
        if batch and (item in items or len(batch) == BATCH_ITEMS_MAX or size > BATCH_BYTES_MAX):
            yield batch
            batch, items, size = [], set(), write_size
        batch.append(write)
        items.add(item)
    if batch:
        yield batch


def _read_writes(stream: IO[bytes]) -> Iterator[tuple[Write, int]]:
    """Yield each record's write and its size in bytes. Raises InvalidRequest."""
    try:
        with open_source(stream) as source:
            for number, record in read_records(source, ("key", "value")):
                try:
                    write = _parse_write(respell_fields(record, NAMES))
                    size = len(encode_field("value", list(write)))
                except InvalidRequest as error:
                    error.args = (f"line {number}: {error}",)
                    raise
                yield write, size
    except InputError as error:
        raise InvalidRequest(str(error)) from None


def _parse_write(record: Record) -> Write:
    if not {"key", "value"} <= record.keys() <= set(NAMES):
        raise InvalidRequest(
            f"expected key and value, and optionally {', '.join(NAMES[2:])}; "
            f"found {', '.join(record)}. `dynamo import` reads other records"
        )
    key = _parse_text_key(record, "key")
    if not key:
        raise KeyTooLarge("`key` is empty")
    context, version = record.get("context"), record.get("if_version")
    if context is not None and not isinstance(context, str):
        raise InvalidRequest("a context is the text that `dynamo` printed")
    if version is not None and (type(version) is not int or version < 0 or context is not None):
        raise InvalidRequest("if_version is a JSON number from 0, instead of a context")
    seen = version if context is None else context_from(context)
    ttl = None if record.get("ttl") == "" else record.get("ttl")
    ttl_ms_of(ttl)
    return Write(key, record["value"], seen, _parse_text_key(record, "sort_key"), ttl)


def _parse_text_key(record: Record, field: str) -> str:
    try:
        return parse_key(field, record.get(field)).decode()
    except UnicodeDecodeError:
        raise InvalidRequest(
            f"`{field}` is not text; use `dynamo import` for binary keys"
        ) from None
