"""List the stock records, and then the catalog's products that have never had stock.

`list_indexed` reads only what it returns. `list_stock` scans, and serves until the index is built.
"""

import asyncio
from collections.abc import Collection

from dynamo_client import Entry, StrongTable
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_protos.shop.inventory_pb2 import ListStockRequest
from dynamo_shop.domain.errors import InvalidPageToken, PeerFailed
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.services.inventory.logic import Level, Stock
from dynamo_shop.services.inventory.records import stock_from_value
from dynamo_shop.services.inventory.shortages import SHORT, UNSTOCKED, ShortageIndex
from dynamo_shop.store.paging import scan_matching, scan_page
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

_IN_CATALOG = b"catalog/"
"""Precedes the catalog's page token."""
_CATALOG_PAGE = 100
_IN_INDEX = b"index/"
"""Precedes the kind of entries, a slash and the last id."""


def needs_scan(request: ListStockRequest) -> bool:
    """Return whether the request continues a listing that began without the index."""
    token = request.page_token
    is_scan = bool(token) and not token.startswith(_IN_INDEX)
    return token.startswith(_IN_CATALOG) or (is_scan and request.only_short)


async def list_indexed(
    table: StrongTable,
    index: ShortageIndex,
    pending: Collection[str],
    request: ListStockRequest,
    limit: int,
    deadline: Deadline,
) -> tuple[dict[str, Stock], bytes]:
    """Return a full page, or the last one. `pending` products are checked besides the index's.

    Raises InvalidArgument or DynamoError.
    """
    token, found, first, after = request.page_token, dict[str, Stock](), SHORT, ""
    if token.startswith(_IN_INDEX):
        first, _, after = token.removeprefix(_IN_INDEX).decode(errors="replace").partition("/")
        if first not in (SHORT, UNSTOCKED):
            raise InvalidPageToken()
    elif not request.only_short:
        entries, token = await scan_page(table, limit, token, deadline.left_ms())
        found, first = {e.key.decode(): stock_from_value(e.value) for e in entries}, UNSTOCKED
        if token:
            return found, token
    for kind in dict.fromkeys((first, UNSTOCKED)):
        async for ids in index.list_ids(kind, after, pending if kind == SHORT else (), deadline):
            for part in split_batches(ids, limit + 1):
                stocks = await index.read_stocks(part, deadline)
                for id in part:
                    stock = stocks.get(id, Stock())
                    if (id in stocks) == (kind == SHORT) and stock.level is not Level.IN_STOCK:
                        if len(found) == limit:
                            return found, _IN_INDEX + f"{kind}/{after}".encode()
                        found[id] = stock
                    after = id
        after = ""
    return found, b""


async def list_stock(
    table: StrongTable, peers: Peers, request: ListStockRequest, limit: int, timeout_ms: float
) -> tuple[dict[str, Stock], bytes]:
    """Return stock by product id and the next page's token, when it is full or half the time is up.

    Raises InvalidArgument, PeerFailed or DynamoError.
    """

    def is_wanted(entry: Entry) -> bool:
        return not request.only_short or stock_from_value(entry.value).level != Level.IN_STOCK

    deadline, token, found = Deadline(timeout_ms), request.page_token, dict[str, Stock]()
    if not token.startswith(_IN_CATALOG):
        entries, token = await scan_matching(table, is_wanted, limit, token, timeout_ms)
        found = {entry.key.decode(): stock_from_value(entry.value) for entry in entries}
        if not token and not peers.missing("catalog"):
            token = _IN_CATALOG
    while token.startswith(_IN_CATALOG) and len(found) < limit:
        if token != request.page_token and deadline.left_ms() < timeout_ms / 2:
            break
        try:
            ids, token = await _find_unstocked(table, peers, token, limit - len(found), deadline)
        except PeerFailed:
            if token == request.page_token:
                raise
            break  # the next page reports it
        found |= dict.fromkeys(ids, Stock())
    return found, token


async def _find_unstocked(
    table: StrongTable, peers: Peers, token: bytes, limit: int, deadline: Deadline
) -> tuple[list[str], bytes]:
    """Return up to `limit` ids from one page of the catalog, and the token that follows them."""
    catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
    request = catalog_pb2.ListProductsRequest(
        limit=_CATALOG_PAGE, page_token=token.removeprefix(_IN_CATALOG)
    )
    while True:
        page = catalog_pb2.ListProductsResponse()
        with ignore_reasons("UNIMPLEMENTED"):
            page = await call_peer(catalog.ListProducts, request, deadline.left_ms())
        ids = [product.product_id for product in page.products]
        items = await asyncio.gather(*(table.get(id, timeout_ms=deadline.left_ms()) for id in ids))
        places = [at for at, item in enumerate(items) if not item.found]
        if len(places) <= limit:
            token = page.next_page_token
            return [ids[at] for at in places], token and _IN_CATALOG + token
        request.limit = places[limit]  # read them again, for a token that skips none
