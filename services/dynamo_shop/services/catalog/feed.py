"""The change feed: a scan of the product table, followed by its change stream.

Invariant: the stream's cursor is taken before the scan starts, so a write that the scan misses is
delivered by the stream. The whole position travels in the response; the service keeps no state.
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
from dynamo_shop.services.catalog.merging import resolve_product
from dynamo_shop.services.catalog.messages import to_proto
from dynamo_shop.store.batches import read_batch
from dynamo_shop.util.deadline import Deadline

RESPONSE_BYTES_MAX = 3 << 20
SCAN_ITEMS = 500
REREAD_ITEMS = 100
WAIT_MS_MIN = 250
"""Time to read changes that are already waiting."""

Items: TypeAlias = dict[str, Sequence[Any]]
"""Siblings by product id."""


class _Position(NamedTuple):
    stream: bytes
    scan: bytes | None
    """Where the scan continues; None once it has ended."""
    deferred: list[str]
    """Products that did not fit in earlier responses."""


async def read_changes(
    table: Table, r: int, request: catalog_pb2.ListChangesRequest, deadline: Deadline
) -> catalog_pb2.ListChangesResponse:
    """Answer ListChanges. `r` must overlap every acknowledged write."""
    wait_ms = min(max(request.wait_ms, WAIT_MS_MIN), deadline.left_ms() / 2)
    if request.cursor:
        try:
            position = _parse_cursor(request.cursor)
            return _build_response(*await _advance(table, r, position, wait_ms, deadline))
        except CursorTooOld:
            pass
        except InvalidRequest:
            raise _invalid_cursor() from None
    changes = table.watch(patience_ms=deadline.left_ms())
    await changes.begin()
    position = _Position(changes.cursor or b"", b"", [])
    response = _build_response(*await _advance(table, r, position, wait_ms, deadline))
    response.restarted = True
    return response


async def _advance(
    table: Table, r: int, position: _Position, wait_ms: float, deadline: Deadline
) -> tuple[Items, _Position]:
    items: Items = {}
    if position.deferred:
        found = await read_batch(table, position.deferred[:REREAD_ITEMS], r, deadline)
        items = {id: item.values for id, item in found.items()}
        return items, position._replace(deferred=position.deferred[REREAD_ITEMS:])
    if position.scan is not None:
        entries = table.scan(
            limit=SCAN_ITEMS, after=position.scan or None, r=r, timeout_ms=deadline.left_ms()
        )
        items = {entry.key.decode(errors="replace"): entry.values async for entry in entries}
        return items, position._replace(scan=entries.cursor or None)
    changes = table.watch(position.stream, patience_ms=deadline.left_ms())
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_ms / 1000) as timeout:
            await changes.more()
            timeout.reschedule(asyncio.get_running_loop().time() + deadline.left_ms() / 1000)
            # The cursor moves only when every change of a poll has been taken.
            start = changes.cursor
            while changes.cursor == start:
                change = await anext(changes)
                items[change.key.decode(errors="replace")] = change.values
    return items, position._replace(stream=changes.cursor or position.stream)


def _build_response(items: Items, position: _Position) -> catalog_pb2.ListChangesResponse:
    response, size = catalog_pb2.ListChangesResponse(), 0
    for id, values in items.items():
        if size > RESPONSE_BYTES_MAX:
            position.deferred.append(id)
        else:
            response.products.append(_render(id, values))
            size += response.products[-1].ByteSize()
    response.cursor = msgpack.packb(position)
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
            case [bytes(stream), bytes() | None as scan, [*ids]] if stream:
                return _Position(stream, scan, list(map(str, ids)))
    raise _invalid_cursor()


def _invalid_cursor() -> InvalidArgument:
    return InvalidArgument("cursor", "invalid cursor; use the last response's, or none")
