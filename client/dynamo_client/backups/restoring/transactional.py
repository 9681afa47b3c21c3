"""The settings of one transactional table: in a snapshot, and in its target.

See design/backups.md#restoring-one-transactional-table.
"""

from collections.abc import Mapping
from contextlib import suppress

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.strong.stored import read_register
from dynamo.transactions.dynamodb.definition import is_definition, load_definition
from dynamo.transactions.errors import TableExists
from dynamo.transactions.schema import TableInfo, TableSpec
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import unpack
from dynamo_client.backups.sources import Source
from dynamo_client.database import Database


def find_table(source: Source, items_name: str) -> TableInfo | None:
    """Find the table whose items are in this strong table. Reads the records, and blocks.

    Raises InvalidRequest if the table was being created or dropped.
    """
    (catalog,) = (each["id"] for each in source.manifest.tables if each["name"] == layout.CATALOG)
    for key, record in source.read_records():
        if table_of_key(key) != catalog:
            continue
        name = name_catalog_entry(key)
        if layout.name_items(name) == items_name and (payload := read_register(record).payload):
            info = unpack(payload, Definition).describe(name)
            if info.state != "active":
                raise InvalidRequest(f"{name} was {info.state} during this backup; use another one")
            return info
    return None


def name_catalog_entry(key: ItemKey) -> str:
    """Return the table that a register of the catalog describes."""
    return parse_item_key(key)[2][:-1].decode(errors="replace")


def is_incomplete(info: TableInfo) -> bool:
    """Return whether a DynamoDB gateway's restore or import had yet to fill the table."""
    if not is_definition(info.spec.metadata):
        return False
    transition = load_definition(info.spec.metadata).find_transition(info.id)
    return transition is not None and transition.status == "CREATING"


def copy_spec(saved: TableSpec, ignore_ttl: bool) -> TableSpec:
    """Return the settings of a copy. No job knows of the copy, so none would end a transition."""
    spec = saved._replace(expiry=None) if ignore_ttl else saved
    if not is_definition(spec.metadata):
        return spec
    definition = load_definition(spec.metadata)
    ttl_attribute = None if ignore_ttl else definition.ttl_attribute
    return replace(definition, transition=UNSET, ttl_attribute=ttl_attribute).to_spec()


async def find_target(db: Database, saved: TableSpec, name: str) -> TableInfo | None:
    """Return the table to write, if it exists. Raises InvalidRequest if it has other keys."""
    try:
        info = await db.transactions.describe_table(name)
    except UnknownTable:
        return None
    if info.state != "active":
        return None
    if (keys := _describe_keys(info.spec)) != _describe_keys(saved):
        raise InvalidRequest(
            f"table {name} has {keys}, but its backup has {_describe_keys(saved)}; "
            "drop the table, or restore under another name with --as"
        )
    return info


async def open_target(
    db: Database, saved: TableSpec, name: str, regions: Mapping[str, int] | None = None
) -> TableInfo:
    """Return the table to write, which is created if needed. Raises DynamoError."""
    while (info := await find_target(db, saved, name)) is None:
        with suppress(TableExists):  # an interrupted creation, which this call has finished
            await db.transactions.create_table(name, **saved._asdict(), regions=regions)
    return info


def _describe_keys(spec: TableSpec) -> str:
    """Describe the key schema, which the DynamoDB API keeps in a table's metadata."""
    if not is_definition(spec.metadata):
        return "native keys"
    keys = load_definition(spec.metadata).keys
    return "the key " + " and ".join(f"{name} ({type})" for name, type in keys)
