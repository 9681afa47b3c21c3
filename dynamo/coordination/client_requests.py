"""Tells the clients' requests from those of the nodes' own background work.

A replica counts what coordinators send it for their clients, so a node that no client is connected
to still paces its jobs. Requests for the tables of transactions count only where a client sends
them, because the nodes' upkeep sends the same ones.
"""

from collections.abc import Mapping
from typing import Any, Final

from dynamo.config import TableConfig
from dynamo.coordination.item_requests import LAYOUTS, MALFORMED, count_items, find_item
from dynamo.coordination.request_ids import BATCHES, DURABLE_GETS, GETS, PUTS, QUERIES, TAG_MASK
from dynamo.messages.events import Source
from dynamo.messages.strong import ACCEPT_BATCH, ACCEPT_REQUEST
from dynamo.model.system_tables import is_internal
from dynamo.model.types import TableId

_CLIENT_TAGS: Final = (PUTS, GETS, DURABLE_GETS, QUERIES, BATCHES)


def count_client_items(source: Source, raw: Any, tables: Mapping[TableId, TableConfig]) -> int:
    """Return for how many items an unparsed message asks on behalf of a client.

    Source 0 is the node itself, whose API servers count their own requests.
    """
    try:
        if not source or raw[0] not in LAYOUTS:
            return 0
        if isinstance(source, int):
            return count_items(raw)
        is_vote = raw[0] in (ACCEPT_REQUEST, ACCEPT_BATCH)
        if not (is_vote or (raw[1] and raw[1] & TAG_MASK in _CLIENT_TAGS)):
            return 0  # id 0 is that of a repair's push
        item = find_item(raw, 0)
        return count_items(raw) if item and not is_internal(tables[item[0]].name) else 0
    except MALFORMED:
        return 0
