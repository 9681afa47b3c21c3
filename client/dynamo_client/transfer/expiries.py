"""Read an item together with its expiry times from a quorum of its replicas.

A scan's page has one expiry time per item, so an export reads an item again if it has siblings.
Reading the times from a snapshot instead would keep an export and a backup from running together.
"""

from typing import NamedTuple

from dynamo.config import ConflictRule, TableConfig
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import Code
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import live_payloads
from dynamo.records.expiry import align_expiries, live_values
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import Record
from dynamo_client._requests.quorum_read import AllOwnersRead, ReplicaRead
from dynamo_client.database import Database
from dynamo_client.transfer.progress import TRANSFER_TIMEOUT_MS


class LiveValues(NamedTuple):
    """An item's unexpired values, and the expiry of each in Unix time or NEVER."""

    payloads: tuple[bytes, ...]
    expiries_ms: tuple[int, ...]


async def read_live_values(db: Database, table: TableConfig, key: ItemKey) -> LiveValues | None:
    """Read from R replicas; return None if they are unreachable, or no owner has the item."""
    router = db._require_router()
    calls = router.calls
    deadline_ms = calls.now_ms() + TRANSFER_TIMEOUT_MS
    while True:
        table = router.view.table_by_id(table.id)
        request = router, key, partition_of_key(key), table, table.r, deadline_ms
        answer = await calls.run(ReplicaRead(*request), calls.now_ms())
        if isinstance(answer, QuorumRead):
            needs_all = not answer.merged(table.conflict_rule, router.view.window)[0].values
        else:
            needs_all = answer.code is Code.QUORUM_NOT_REACHED
        if needs_all:  # the read may have avoided owners that the scan used, or that catch up
            answer = await calls.run(AllOwnersRead(*request), calls.now_ms())
        if isinstance(answer, QuorumRead):
            break
        if answer.code is Code.QUORUM_NOT_REACHED:
            if calls.now_ms() < deadline_ms and "no answer" in dict(answer.causes).values():
                continue  # a replica that merely pauses must not fail the export
            return None
        if answer.code is not Code.WRONG_RING:
            raise answer.error()
    record, _ = answer.merged(table.conflict_rule, router.view.window)
    if not record.values:
        return None
    return list_live_values(record, table.conflict_rule, router.clock.wall_ms(calls.now_ms()))


def list_live_values(record: Record, rule: ConflictRule, now_ms: int) -> LiveValues:
    """Return the values of a record that are unexpired at the wall-clock time `now_ms`."""
    aligned = align_expiries(record) if rule == "crdt" else record
    expiries_ms = [
        aligned.expiries.get(value.operation, NEVER) for value in live_values(aligned, now_ms)
    ]
    if rule == "crdt":  # a document expires as a whole, with its last entry
        expiries_ms = sorted(expiries_ms)[-1:]
    return LiveValues(live_payloads(record, rule, now_ms), tuple(expiries_ms))
