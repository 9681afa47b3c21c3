"""Where transactional tables keep their data.

    tx.NAME        strong   an envelope for each item
    tx-index.NAME  rows     a pointer for each item and index
    tx-catalog     strong   NAME/            the table's definition
    tx-heads       strong   NAME/LOG/SHARD   the newest batch of a change log; NAME/JOB, a lease
    tx-log         rows     NAME/LOG/SHARD   the older records, by sequence number
    tx-commits     strong   the primaries of transactions that span tables
    tx-tokens      rows     a receipt for each committed token

In a cluster with regions, new logs use `tx-log.NAME` and `tx-heads.NAME`, which stay in the table's
own regions (design/regions.md#no-user-data-in-shared-tables).

Keys in shared tables start with `NAME/`, so that a grant can cover one table's part.
"""

from collections.abc import Container
from hashlib import blake2b
from typing import NamedTuple

from dynamo.codecs.keys import as_key
from dynamo.errors import KeyTooLarge
from dynamo.model import system_tables
from dynamo.model.system_tables import (
    HEADS_PREFIX,
    INDEX_PREFIX,
    ITEMS_PREFIX,
    LOG_PREFIX,
    shorten_name,
)
from dynamo.util.builtin_types import to_builtin

CATALOG, HEADS, COMMITS = system_tables.CATALOG, system_tables.HEADS, system_tables.COMMITS
LOG, TOKENS = system_tables.LOG, system_tables.TOKENS
is_auxiliary = system_tables.is_auxiliary

KEY_BYTES_MAX, SORT_KEY_BYTES_MAX = 2048, 1024

OWN_LOG_MARKER = "r"
"""Ends the id of a log that is not in the shared tables. Other ids are hexadecimal."""

_LONG_KEY_BYTES = 256


class LogTables(NamedTuple):
    """The names of the tables that hold a change log."""

    heads: str
    rows: str


def name_items(table: str) -> str:
    """Return the name of the strong table that holds a transactional table's items."""
    return ITEMS_PREFIX + shorten_name(table)


def name_rows(table: str) -> str:
    """Return the name of the table that holds its index rows."""
    return INDEX_PREFIX + shorten_name(table)


def name_own_log(table: str) -> LogTables:
    return LogTables(HEADS_PREFIX + shorten_name(table), LOG_PREFIX + shorten_name(table))


def is_own_log(log_id: str) -> bool:
    return log_id.endswith(OWN_LOG_MARKER)


def locate_log(table: str, log_id: str) -> LogTables:
    return name_own_log(table) if is_own_log(log_id) else LogTables(HEADS, LOG)


def find_store_name(name: str, tables: Container[str]) -> str:
    """Return the name itself, unless only a transactional table has it: then that of its items."""
    return name_items(name) if name not in tables and name_items(name) in tables else name


def build_shared_key(table: str, suffix: str = "") -> bytes:
    return f"{to_builtin(table)}/{suffix}".encode()


def parse_keys(key: object, sort_key: object) -> tuple[bytes, bytes]:
    """Validate an item's keys. Raises InvalidRequest."""
    key, sort_key = as_key(key), as_key(sort_key)
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise KeyTooLarge(f"the key has {len(key)} bytes; it must have 1 to {KEY_BYTES_MAX}")
    if len(sort_key) > SORT_KEY_BYTES_MAX:
        raise KeyTooLarge(
            f"the sort key has {len(sort_key)} bytes; the limit is {SORT_KEY_BYTES_MAX}"
        )
    return key, sort_key


def shorten_key(key: bytes) -> bytes:
    """Return the register's key for an item's key. It may be applied once only."""
    if len(key) < _LONG_KEY_BYTES:
        return key
    return key[: _LONG_KEY_BYTES - 32] + compute_digest(key, 32)


def compute_digest(data: bytes, size: int = 16) -> bytes:
    return blake2b(data, digest_size=size).digest()


def find_prefix_end(prefix: bytes) -> bytes | None:
    """Return the least string above all that have this prefix, or None if there is none."""
    prefix = prefix.rstrip(b"\xff")
    return prefix[:-1] + bytes([prefix[-1] + 1]) if prefix else None
