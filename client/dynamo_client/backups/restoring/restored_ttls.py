"""Keeps the items of a restored table renewable (see `ttl_renewal`).

The restore of one table writes each item again with what is left of its lifetime, so every item
would seem to have a TTL of its own. The table therefore records a former TTL for the time of the
restore: the shortest one under which all items that did have their own still count as such.
"""

from math import ceil
from typing import Any

from dynamo.protocol import V_FORMER_TTLS
from dynamo.records.codec import decode_record
from dynamo.records.record import highest_stamp, operation_stamp
from dynamo.strong.register import list_puts
from dynamo.strong.stored import read_register
from dynamo.util.durations import duration_ms
from dynamo_client._cluster.clock import FUTURE_MS
from dynamo_client._requests.ttl_renewal import OWN_TTL_SHARE, has_own_ttl
from dynamo_client.database import Database
from dynamo_client.transfer.progress import TRANSFER_TIMEOUT_MS


def had_own_ttl(table: dict[str, Any], record: bytes, expiry_ms: int) -> bool:
    """Return whether a saved item had a shorter TTL than its saved table, or may have had."""
    if not table.get("ttl") or table["conflict_rule"] == "crdt":
        return False
    if table["conflict_rule"] == "strong":
        register = read_register(record)
        puts = [operation_stamp(id) for id, _ in list_puts(register)]
        stamp = max(puts, default=register.newest_stamp)
    else:
        stamp = highest_stamp(decode_record(record))
    return has_own_ttl(expiry_ms, stamp, duration_ms(table["ttl"]), table.get("former_ttls", ()))


async def record_restore(db: Database, name: str, started_ms: int, own_until_ms: int) -> None:
    """`own_until_ms` is the latest expiry of an item with its own TTL. Raises DynamoError."""
    table = db.view().table(name)
    if not table.ttl_ms or await db.active_protocol() < V_FORMER_TTLS:
        return
    ttl_ms = ceil(max(own_until_ms - started_ms + 3 * FUTURE_MS, 1) / OWN_TTL_SHARE)
    changes = [(started_ms - 2 * FUTURE_MS, table.ttl_ms), (db.time_ms(), ttl_ms)]
    former = [*table.former_ttls, *changes]
    await db.alter_table(name, former_ttls=former, timeout_ms=TRANSFER_TIMEOUT_MS)
