"""Checks an export, as PutItem would, and then writes its items."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from dynamo.toolkit.inputs.errors import InputError
from dynamo.transactions.dynamodb.definition import Keys
from dynamo_client import Database, DynamoError, InvalidRequest
from dynamo_client.backups.single_table import Batches, write_items
from dynamo_ddb.migration.definitions import infer_definition, read_definition
from dynamo_ddb.migration.reader import find_files, find_problems, read_batches, read_json_entries
from dynamo_ddb.names import parse_table_name
from dynamo_ddb.tables.catalog import Catalog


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
    encoding: str = "utf-8",
) -> int:
    """Import exports into a table, and return the number of items. Repeating it is safe.

    A missing table is created from `definition_file` or `key_names`. Raises ImportRefused,
    InputError, DynamoDBError for a bad name, DynamoError or OSError.
    """
    name, files, catalog = parse_table_name(name), find_files(paths, encoding), Catalog(database)
    table, definition = await catalog.find(name), None
    if definition_file is not None:
        definition = read_definition(definition_file, encoding)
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
    count = 0

    async def read() -> Batches:
        nonlocal count
        async for batch in read_batches(entries, table.check):
            yield batch.records
            count += batch.item_count

    try:
        await write_items(table.store, read())
        await catalog.transactions.flush()
    except DynamoError as error:
        error.args = (f"{error}; the import is incomplete, so run it again",)
        raise
    return count


def _format_keys(keys: Keys) -> str:
    return " and ".join(f"{name} ({type})" for name, type in keys)
