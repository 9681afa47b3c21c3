"""Turns the replicas' records into the `Item` that a get returns.

Each result advances the client's clock, so that its later writes are ordered after what it read.
"""

from functools import partial
from typing import Any

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.messages.kv import PARTIAL_GET_RESPONSE, REPAIR_REQUEST
from dynamo.model.table_config import ConflictRule, TableConfig
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_document_value, decode_record, encode_context, live_payloads
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.expiry_times import NEVER
from dynamo.records.hidden_values import build_shown_context
from dynamo.records.live_entries import decode_live_entries
from dynamo.records.overwrite import decode_single_value
from dynamo.records.record import EMPTY_RECORD, Record, highest_stamp, reader_context
from dynamo_client._cluster.router import Router
from dynamo_client._requests.handles import ItemLocation
from dynamo_client._requests.partial_decode import decode_sole_value
from dynamo_client._requests.ttl import parse_reported_ms
from dynamo_client.codecs import Codec, decode_value
from dynamo_client.item import Item


def resolve_read(
    router: Router, place: ItemLocation, codec: Codec, key: ItemKey, read: QuorumRead
) -> Item:
    """Merge the replicas' records, and have stale ones repaired."""
    first = read.answers[0][1]
    for _, data in read.answers:
        if data != first:
            record, stale = read.merged(place.table.conflict_rule, router.view.window)
            if stale:
                _request_repair(router, place, key)
            return _build_from_record(router, place.table, codec, key, record)
    return resolve_record(router, place.table, codec, key, first)


def resolve_record(
    router: Router, table: TableConfig, codec: Codec, key: ItemKey, data: bytes | None
) -> Item:
    """Decode a record on which the replicas agree; only partly, if that yields its values."""
    if data is None:
        return _build_from_record(router, table, codec, key, EMPTY_RECORD)
    if is_document := table.conflict_rule == "crdt":
        found: Any = decode_live_entries(data) if codec.decode == decode_document_value else None
    else:
        found = decode_sole_value(data)
    if found is None:
        return _build_from_record(router, table, codec, key, decode_record(data))
    content, stamp, expiry_ms = found
    clock = router.clock
    if stamp > clock.stamps.highest:
        clock.observe(stamp, router.calls.now_ms())
    if expiry_ms != NEVER and (
        content is None or expiry_ms <= clock.wall_ms(router.calls.now_ms())
    ):
        return _build_from_record(router, table, codec, key, decode_record(data))
    if not is_document:
        content = [] if content is None else [decode_value(codec, content)]
    return Item(content, partial(_context_of_bytes, key, data), expiry_ms)


def resolve_response(router: Router, codec: Codec, response: Any) -> Item:
    """Decode the siblings that a coordinator has merged."""
    router.clock.observe(response.stamp, router.calls.now_ms())
    values = [decode_value(codec, payload) for payload in response.payloads]
    item: Item = Item(values, response.context, parse_reported_ms(response.expires_ms))
    if response[0] == PARTIAL_GET_RESPONSE:
        item._partial = True
    return item


def _build_from_record(
    router: Router, table: TableConfig, codec: Codec, key: ItemKey, record: Record
) -> Item:
    clock, now_ms = router.clock, router.calls.now_ms()
    clock.observe(highest_stamp(record), now_ms)
    rule = table.conflict_rule
    wall_ms = clock.wall_ms(now_ms)
    values = [decode_value(codec, payload) for payload in live_payloads(record, rule, wall_ms)]
    context = partial(_context_of, key, record, rule, wall_ms)
    return Item(values, context, find_last_expiry_ms(record) or NEVER)


def _request_repair(router: Router, place: ItemLocation, key: ItemKey) -> None:
    for peer in router.coordinators(place.table, place.partition):
        if peer.link is not None:
            peer.link.send((REPAIR_REQUEST, key))
            return


def _context_of(key: ItemKey, record: Record, rule: ConflictRule, wall_ms: int) -> bytes:
    return encode_context(key, build_shown_context(record, rule, wall_ms))


def _context_of_bytes(key: ItemKey, data: bytes) -> bytes:
    """Return the context of a record that has no hidden value."""
    single = decode_single_value(data)
    if single is None:
        return encode_context(key, reader_context(decode_record(data)))
    return single.context(key)
