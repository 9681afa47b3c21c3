"""Reads a stopped node's store, or an image, alone. A quorum read would hide a wrong replica."""

from collections.abc import Container, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from dynamo.config import WORKER_DIRECTORY
from dynamo.encryption.keyring import Keyring
from dynamo.model.keys import find_item, is_register_key, parse_item_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_record
from dynamo.storage.offline import read_store
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register
from dynamo.transactions.storage.layout import name_items
from dynamo_bench.harness.cluster import CannotMeasure

StoredKey = tuple[str, bytes]
"""A table's name and a partition key."""


class Contents(NamedTuple):
    rows: set[StoredKey]
    """The keys that have a value, a tombstone or a hint."""
    values: set[StoredKey]
    """Those that have a value, even an expired one."""


def map_table_ids(tables: Mapping[str, Any], names: Iterable[str]) -> dict[int, str]:
    """Return the names by the id under which their items are stored, given `Database.tables`."""
    return {(tables.get(name) or tables[name_items(name)])["id"]: name for name in names}


def read_contents(
    directory: Path, names: Mapping[int, str], keyring: Keyring | None = None
) -> Contents:
    """Return what a node and its workers hold of these tables. Raises CannotMeasure."""
    contents = Contents(set(), set())
    for store in (directory, *directory.glob(f"{WORKER_DIRECTORY}*")):
        for table_id, key, payloads in _read_rows(store, names, keyring):
            contents.rows.add((names[table_id], key))
            if payloads:
                contents.values.add((names[table_id], key))
    return contents


def read_payloads(directory: Path, table_id: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield a table's partition keys and stored values. Raises CannotMeasure if it is damaged."""
    for _, key, payloads in _read_rows(directory, [table_id], None):
        for payload in payloads:
            yield key, payload


def _read_rows(
    directory: Path, table_ids: Container[int], keyring: Keyring | None
) -> Iterator[tuple[int, bytes, list[bytes]]]:
    with read_store(str(directory), keyring) as store:
        for stored_key, data in store.records():
            item = find_item(ItemKey(stored_key))
            if table_of_key(item) not in table_ids:
                continue
            if is_register_key(stored_key):
                payloads = [decode_register(Acceptor.decoded(data).value).payload]
            elif item == stored_key:
                payloads = [value.payload for value in decode_record(data).values]
            else:  # A hint is not this node's copy.
                payloads = []
            _, table_id, key, _ = parse_item_key(item)
            yield table_id, key, [each for each in payloads if each is not None]
        if store.findings.problems:
            raise CannotMeasure(f"{directory} is damaged: {store.findings.problems[0]}")
