"""The change feed: a scan of the product table, followed by its change stream.

Invariant: the stream's cursor is taken before the scan starts, so a write that the scan misses is
delivered by the stream. The whole position travels in the response; the service keeps no state.

A scan of one replica has no stream, so the feed starts over after it.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple, TypeAlias

import msgpack
import structlog

from dynamo_client import CursorTooOld, InvalidRequest, Table
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.errors import InvalidArgument, UnreadableValue
from dynamo_shop.services.catalog.first_prices import has_first_price
from dynamo_shop.services.catalog.logic import is_stored_on_sale
from dynamo_shop.services.catalog.merging import resolve_product
from dynamo_shop.services.catalog.messages import to_proto
from dynamo_shop.store.batches import read_batch
from dynamo_shop.util.deadline import Deadline

RESPONSE_BYTES_MAX = 3 << 20
SCAN_ITEMS = 500
CHANGED_KEYS = 5_000
"""A backlog is polled until it has this many. Raising it makes cursors larger; lowering it repeats
more products, because each owner reports a write."""
WAIT_MS_MIN = 250
"""Time to read changes that are already waiting."""
BEGIN_PATIENCE_MS = 1000
"""How long the start of the stream is retried for a caller that would accept one replica."""

Items: TypeAlias = dict[str, Sequence[Any]]
"""Siblings by product id."""


class _Position(NamedTuple):
    stream: bytes | None
    """None for a scan of one replica."""
    scan: bytes | None
    """Where the scan continues; None once it has ended."""
    deferred: list[str]
    """Products that have changed, but did not fit in earlier responses."""
    is_behind: bool = False
    """Whether the last poll left a backlog. It is not part of the cursor."""


async def read_changes(
    table: Table,
    r: int,
    has_quorum: bool,
    request: catalog_pb2.ListChangesRequest,
    deadline: Deadline,
) -> catalog_pb2.ListChangesResponse:
    """Answer ListChanges. `r` must overlap every acknowledged write."""
    wait_ms = min(max(request.wait_ms, WAIT_MS_MIN), deadline.left_ms() / 2)
    position = _parse_cursor(request.cursor) if request.cursor else None
    use_one = request.allow_one_replica and not has_quorum
    if position and position.stream and use_one:
        position = None  # the quorum was lost during the first scan
    if position and (position.stream or position.scan is not None or position.deferred):
        try:
            return _build_response(*await _advance(table, r, position, wait_ms, deadline), request)
        except CursorTooOld:
            pass
        except InvalidRequest:
            raise _invalid_cursor() from None
    stream = None
    if not use_one:
        patience_ms = BEGIN_PATIENCE_MS if request.allow_one_replica else deadline.left_ms()
        changes = table.watch(patience_ms=patience_ms)
        await changes.begin()
        stream = changes.cursor or b""
    position = _Position(stream, b"", [])
    response = _build_response(*await _advance(table, r, position, wait_ms, deadline), request)
    response.restarted = True
    return response


async def _advance(
    table: Table, r: int, position: _Position, wait_ms: float, deadline: Deadline
) -> tuple[Items, _Position]:
    r = 1 if position.stream is None else r
    if position.scan is not None and not position.deferred:
        entries = table.scan(
            limit=SCAN_ITEMS, after=position.scan or None, r=r, timeout_ms=deadline.left_ms()
        )
        items: Items = {entry.key.decode(errors="replace"): entry.values async for entry in entries}
        return items, position._replace(scan=entries.cursor or None)
    if not position.deferred:
        position = await _poll(table, position, wait_ms, deadline)
    ids, rest = position.deferred[:SCAN_ITEMS], position.deferred[SCAN_ITEMS:]
    found = await read_batch(table, ids, r, deadline) if ids else {}
    return {id: item.values for id, item in found.items()}, position._replace(deferred=rest)


async def _poll(table: Table, position: _Position, wait_ms: float, deadline: Deadline) -> _Position:
    """Take only the keys, because a batch read costs a tenth of the stream's own reads."""
    changes, ids = table.watch(position.stream, patience_ms=deadline.left_ms()), dict[str, None]()
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_ms / 1000) as timeout:
            while not ids or (changes.left and len(ids) < CHANGED_KEYS):
                keys = await changes.take_keys()
                if not ids:
                    timeout.reschedule(asyncio.get_running_loop().time() + WAIT_MS_MIN / 1000)
                ids |= dict.fromkeys(key.decode(errors="replace") for key, _ in keys)
    return _Position(changes.cursor or position.stream, None, list(ids), bool(ids and changes.left))


def _build_response(
    items: Items, position: _Position, request: catalog_pb2.ListChangesRequest
) -> catalog_pb2.ListChangesResponse:
    response, size = catalog_pb2.ListChangesResponse(), 0
    for id, values in items.items():
        if size > RESPONSE_BYTES_MAX:
            position.deferred.append(id)
        elif request.only_repriced and len(values) == 1 and has_first_price(values[0]):
            response.omitted += 1
        elif request.only_ids and len(values) == 1 and is_stored_on_sale(values[0]):
            response.products.add(product_id=id)
        else:
            response.products.append(_render(id, values))
            size += response.products[-1].ByteSize()
    response.cursor = msgpack.packb(position[:3])
    response.behind = position.is_behind
    response.backfilling = position.scan is not None or bool(position.deferred)
    return response


def _render(id: str, values: Sequence[Any]) -> catalog_pb2.Product:
    """Report a deleted or unreadable product as removed, so that it cannot block the feed."""
    try:
        if product := resolve_product(values):
            return to_proto(product)
    except UnreadableValue as error:
        structlog.get_logger().warning("unreadable product", product_id=id, error=str(error))
    return catalog_pb2.Product(product_id=id, removed=True)


def _parse_cursor(cursor: bytes) -> _Position:
    with suppress(ValueError):
        match msgpack.unpackb(cursor):
            case [bytes() | None as stream, bytes() | None as scan, [*ids]] if stream != b"":
                return _Position(stream, scan, list(map(str, ids)))
    raise _invalid_cursor()


def _invalid_cursor() -> InvalidArgument:
    return InvalidArgument("cursor", "invalid cursor; use the last response's, or none")
