"""Where the messages that read or write items keep their table, keys and values.

The functions take unparsed messages, and raise one of MALFORMED if a message is invalid.
Add a new kind of request to LAYOUTS, and to OPERATIONS so that load reports count it.
"""

from typing import Any, Final

from dynamo.messages.batch import BATCH_GET, BATCH_PUT, REPLICA_GETS, REPLICA_PUTS
from dynamo.messages.kv import GET, PUTS, REPLICA_GET, REPLICA_PUT
from dynamo.messages.query import QUERY, QUERY_KEYS, REGISTER_QUERY, REPLICA_QUERY
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.messages.strong import (
    ACCEPT_BATCH,
    ACCEPT_REQUEST,
    ACCEPTOR_STATE_REQUEST,
    STRONG_COUNT,
    STRONG_EXPIRE,
    STRONG_GET,
    STRONG_INCREMENT,
    STRONG_POP,
    STRONG_PUT,
    STRONG_PUTS,
    STRONG_TOUCH,
)
from dynamo.messages.ttl import GET_AND_TOUCH, TOUCH
from dynamo.model.keys import parse_item_key
from dynamo.model.load import QUERY as QUERY_OPERATION
from dynamo.model.load import READ, REPLICA_READ, WRITE
from dynamo.model.ranges import cut_to_partition_key
from dynamo.model.types import ItemKey, TableId

MALFORMED: Final = (AttributeError, LookupError, TypeError, ValueError)

ITEM: Final = 0
"""Table, key and sort key are fields 4 to 6."""
BATCH: Final = 1
"""Field 4 is the table, and field 5 has rows that start with a key and a sort key."""
STORED_KEY: Final = 2
"""Field 2 is an item key."""
STORED_KEYS: Final = 3
"""Field 3 has item keys."""
STORED_ROWS: Final = 4
"""Field 2 has rows that start with an item key."""
RANGE: Final = 5
"""Fields 4 and 5 are the bounds of a query or a scan."""
STORED_RANGE: Final = 6
"""Fields 2 and 3 are."""
REQUESTS: Final = 7
"""Field 1 has messages with the layout STORED_KEY."""

LAYOUTS: Final[dict[int, int]] = {
    **dict.fromkeys((GET, TOUCH, STRONG_GET, STRONG_COUNT, STRONG_PUT, STRONG_TOUCH), ITEM),
    **dict.fromkeys((*PUTS, GET_AND_TOUCH, STRONG_INCREMENT, STRONG_POP, STRONG_EXPIRE), ITEM),
    **dict.fromkeys((BATCH_GET, BATCH_PUT, STRONG_PUTS), BATCH),
    **dict.fromkeys((REPLICA_GET, REPLICA_PUT, ACCEPTOR_STATE_REQUEST, ACCEPT_REQUEST), STORED_KEY),
    **dict.fromkeys((QUERY, QUERY_KEYS), RANGE),
    **dict.fromkeys((REPLICA_QUERY, REGISTER_QUERY), STORED_RANGE),
    **dict.fromkeys((REPLICA_GETS, REGISTER_GETS), STORED_KEYS),
    REPLICA_PUTS: STORED_ROWS,
    ACCEPT_BATCH: REQUESTS,
}
OPERATIONS: Final[dict[int, str]] = {
    **dict.fromkeys((GET, BATCH_GET, STRONG_GET, STRONG_COUNT), READ),
    **dict.fromkeys((*PUTS, BATCH_PUT, TOUCH, STRONG_PUT, STRONG_PUTS, STRONG_TOUCH), WRITE),
    **dict.fromkeys((GET_AND_TOUCH, STRONG_INCREMENT, STRONG_POP, STRONG_EXPIRE), WRITE),
    **dict.fromkeys((QUERY, QUERY_KEYS), QUERY_OPERATION),
    **dict.fromkeys(
        (REPLICA_GET, REPLICA_GETS, REGISTER_GETS, ACCEPTOR_STATE_REQUEST), REPLICA_READ
    ),
}
"""How load reports count each kind of request that a client may send."""
SINGLES: Final = frozenset([kind for kind, layout in LAYOUTS.items() if layout == ITEM])
BATCHES: Final = frozenset(
    (BATCH_GET, BATCH_PUT, STRONG_PUTS, REPLICA_GETS, REGISTER_GETS, REPLICA_PUTS, ACCEPT_BATCH)
)
VALUE_WRITES: Final = (*PUTS, STRONG_PUT, BATCH_PUT, STRONG_PUTS)


def count_items(raw: Any) -> int:
    """Return the number of items in a batch of any kind, or 1."""
    layout = LAYOUTS[raw[0]]
    if layout == STORED_KEYS:
        return len(raw[3])
    if layout == BATCH:
        return len(raw[5])
    if layout == REQUESTS:
        return len(raw[1])
    return len(raw[2]) if layout == STORED_ROWS else 1


def find_item(raw: Any, index: int) -> tuple[TableId, bytes, bytes] | None:
    """Return the table, key and sort key of a message's item; None for a scan.

    A query has an empty sort key. A negative `index` counts from the end of a batch.
    """
    layout = LAYOUTS[raw[0]]
    if layout in (ITEM, BATCH):
        key, sort_key = raw[5:7] if layout == ITEM else raw[5][index][:2]
        if type(raw[4]) is not int or type(key) is not bytes or type(sort_key) is not bytes:
            raise TypeError("a table or a key has the wrong type")
        return TableId(raw[4]), key, sort_key
    if layout == REQUESTS:
        return find_item(raw[1][index], 0)
    if layout == RANGE:
        return find_queried(raw[4], raw[5])
    if layout == STORED_RANGE:
        return find_queried(raw[2], raw[3])
    if layout == STORED_KEY:
        stored: Any = raw[2]
    else:
        stored = raw[3][index] if layout == STORED_KEYS else raw[2][index][0]
    if type(stored) is not bytes:
        raise TypeError("an item key is not bytes")
    _, table, key, sort_key = parse_item_key(ItemKey(stored))
    return table, key, sort_key


def find_queried(after: Any, until: Any) -> tuple[TableId, bytes, bytes] | None:
    """Like `find_item`, for the bounds of a range."""
    if after[:6] != until[:6]:
        return None
    _, table, key, _ = parse_item_key(cut_to_partition_key(after))
    return table, key, b""


def measure_value(raw: Any, index: int) -> int:
    """Return the size of a value in one of the VALUE_WRITES, or -1 for a delete."""
    payload = raw[8] if LAYOUTS[raw[0]] == ITEM else raw[5][index][3]
    return -1 if payload is None else len(payload)
