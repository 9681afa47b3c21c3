"""The names of the tables behind transactional tables. They are stored values."""

from collections.abc import Collection, Container
from hashlib import blake2b
from typing import Final

from dynamo.errors import InvalidRequest

ITEMS_PREFIX: Final = "tx."
"""Followed by a transactional table's name: the strong table that holds its items."""
INDEX_PREFIX: Final = "tx-index."
"""Likewise, the table that holds its index rows."""
LOG_PREFIX: Final = "tx-log."
HEADS_PREFIX: Final = "tx-heads."
"""Likewise, the two tables of the change logs that were started in a cluster with regions."""
COMPANION_PREFIXES: Final = (INDEX_PREFIX, LOG_PREFIX, HEADS_PREFIX)

CATALOG: Final = "tx-catalog"
HEADS: Final = "tx-heads"
COMMITS: Final = "tx-commits"
LOG: Final = "tx-log"
TOKENS: Final = "tx-tokens"
SHARED: Final = (CATALOG, HEADS, COMMITS, LOG, TOKENS)
"""The system tables, which all transactional tables depend on."""
SHARED_REGISTERS: Final = frozenset({CATALOG, HEADS, COMMITS})
"""Strong tables whose size does not grow with the number of items."""
SHARED_ROWS: Final = frozenset({LOG, TOKENS})
"""Tables whose rows record committed changes, and expire."""
GATEWAY_JOBS: Final = "dynamodb-gateway-jobs"
"""The transactional table in which DynamoDB gateways keep their jobs."""
SOLE_NAME_FLAG: Final = "sole_name"
"""In an item table that is sent to clients: no table with its name has been dropped beside it."""
_ROW_PREFIXES: Final = (INDEX_PREFIX, LOG_PREFIX)
_SHORT_NAME_CHARS: Final = 53


def is_auxiliary(table: str) -> bool:
    """Return whether a table of the store is a shared one, or holds index rows or a log."""
    return table in SHARED or table.startswith(COMPANION_PREFIXES)


def is_transactional(table: str) -> bool:
    """Return whether a strong table belongs to `dynamo.transactions`."""
    return table.startswith((ITEMS_PREFIX, HEADS_PREFIX)) or table in SHARED_REGISTERS


def find_shared_name(table: str) -> str:
    """Return `tx-log` for `tx-log.NAME` and `tx-heads` for `tx-heads.NAME`; else the name."""
    return table.partition(".")[0] if table.startswith((LOG_PREFIX, HEADS_PREFIX)) else table


def is_internal(table: str) -> bool:
    """Return whether the name is that of a shared table, or of one with items or index rows."""
    return is_auxiliary(table) or table.startswith(ITEMS_PREFIX)


def map_visible_names(tables: Collection[str]) -> dict[str, str]:
    """Map the names that users know to the store's tables, leaving out the auxiliary ones.

    A transactional table is `tx:NAME` if a plain one has its name. Long names appear shortened.
    """
    visible = {}
    for table in tables:
        if CATALOG not in tables or not is_internal(table):
            visible[table] = table
        elif table.startswith(ITEMS_PREFIX):
            name = table.removeprefix(ITEMS_PREFIX)
            visible[f"tx:{name}" if name in tables else name] = table
    return visible


def refuse_direct_write(table: object, tables: Container[str]) -> None:
    """Raise InvalidRequest for an internal table of a cluster that has `tables`."""
    if isinstance(table, str) and is_internal(table) and CATALOG in tables:
        raise InvalidRequest(describe_direct_write(table))


def describe_direct_write(table: str) -> str:
    """Return why a plain write to an internal table is refused."""
    return (
        f"{table} is an internal table, which a direct write would corrupt; name the "
        "transactional or DynamoDB table itself"
    )


def holds_rows(table: str) -> bool:
    """Return whether the name is that of a table with index, log or token rows.

    An engine's writes to it look like any others, so the interfaces refuse those, not the core.
    """
    return table in SHARED_ROWS or table.startswith(_ROW_PREFIXES)


def is_shortened(suffix: str) -> bool:
    """Return whether `shorten_name` may have made this from a longer name."""
    return len(suffix) > _SHORT_NAME_CHARS


def shorten_name(name: str) -> str:
    """Return what follows the prefix in the names of a transactional table's own tables."""
    if len(name) <= _SHORT_NAME_CHARS:
        return name
    return f"{name[: _SHORT_NAME_CHARS - 32]}.{blake2b(name.encode(), digest_size=16).hexdigest()}"
