"""Checks an export, and then writes its items as PutItem would."""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

from dynamo.dynamodb.definition import Keys
from dynamo.dynamodb.values import normalize_item
from dynamo.inputs.errors import InputError
from dynamo_client import (
    Database,
    DynamoError,
    InvalidRequest,
    OutcomeUnknown,
    TransactionConflict,
    Unavailable,
)
from dynamo_ddb.migration.definitions import infer_definition, read_definition
from dynamo_ddb.migration.reader import ImportedItem, find_files, find_problems, read_json_entries
from dynamo_ddb.names import parse_table_name
from dynamo_ddb.operations.writes import Write, build_put
from dynamo_ddb.tables.catalog import Catalog
from dynamo_ddb.tables.table import Table

WRITERS = 64
RETRY_DELAYS_S = 0.1, 0.5, 2.0, 5.0, 10.0


class ImportRefused(Exception):
    """The input has problems, and nothing was written."""

    def __init__(self, problems: Sequence[InputError]) -> None:
        super().__init__(*problems)
        self.problems = problems


async def import_items(
    database: Database,
    name: str,
    paths: Sequence[Path],
    definition_file: Path | None = None,
    key_names: Sequence[str] = (),
) -> int:
    """Import exports into a table, and return the number of items. Repeating it is safe.

    A missing table is created from `definition_file` or `key_names`. Raises ImportRefused,
    InputError, DynamoDBError for a bad name, DynamoError or OSError.
    """
    name, files, catalog = parse_table_name(name), find_files(paths), Catalog(database)
    table, definition = await catalog.find(name), None
    if definition_file is not None:
        definition = read_definition(definition_file)
    elif key_names:
        definition = infer_definition(key_names, files)
    if table is not None:
        if definition is not None and definition.keys != table.definition.keys:
            raise InvalidRequest(
                f"{name} exists with the key {_format_keys(table.definition.keys)}, not "
                f"{_format_keys(definition.keys)}; import into another table"
            )
        definition = table.definition
    if definition is None:
        raise InvalidRequest(f"there is no table {name}; pass --definition or --key to create it")
    # In a thread, so that the connection stays alive during a long check.
    if problems := await asyncio.to_thread(find_problems, files, definition):
        raise ImportRefused(problems)
    if table is None:
        await catalog.transactions.create_table(name, **definition.to_spec()._asdict())
        table = await catalog.require(name)
    entries = (entry for file in files for entry in file.read(read_json_entries))
    writers = [asyncio.create_task(_write_all(table, entries)) for _ in range(WRITERS)]
    try:
        return sum(await asyncio.gather(*writers))
    except DynamoError as error:
        error.args = (f"{error}; the import is incomplete, so run it again",)
        raise
    finally:
        for writer in writers:
            writer.cancel()
        await asyncio.wait(writers)


async def _write_all(table: Table, entries: Iterator[ImportedItem]) -> int:
    count = 0
    for entry in entries:
        await _write(build_put(table, entry.parse(normalize_item)))
        count += 1
    return count


async def _write(write: Write) -> None:
    for delay_s in RETRY_DELAYS_S:
        try:
            await write.run()
            return
        except (OutcomeUnknown, TransactionConflict, Unavailable):
            await asyncio.sleep(delay_s)
    await write.run()


def _format_keys(keys: Keys) -> str:
    return " and ".join(f"{name} ({type})" for name, type in keys)
