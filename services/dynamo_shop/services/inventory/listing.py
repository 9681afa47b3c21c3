"""List the stock of the catalog's products, and of other ids that have had some.

`list_indexed` reads little more than it returns. `list_stock` serves until the index is built: it
scans the records, and then the catalog for the products that have none yet.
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
from dynamo_shop.services.inventory.shortages import SHORT, ShortageIndex
from dynamo_shop.store.paging import scan_matching, scan_page
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

_IN_CATALOG = b"catalog/"
"""Precedes the catalog's page token."""
_CATALOG_PAGE = 100
_IN_INDEX = b"index/short/"
"""Precedes the last id."""


def needs_scan(request: ListStockRequest) -> bool:
    """Return whether the request continues a listing that began without the index."""
    token = request.page_token
    is_scan = bool(token) and not token.startswith(b"index/")
    return token.startswith(_IN_CATALOG) or (is_scan and request.only_short)


async def list_indexed(
    table: StrongTable,
    index: ShortageIndex,
    pending: Collection[str],
    request: ListStockRequest,
    limit: int,
    deadline: Deadline,
) -> tuple[dict[str, Stock], bytes]:
    """Return a page and the next token. `pending` products are checked besides the index's.

    A page is short only if it is the last, or half the time is up. Raises InvalidArgument or
    DynamoError.
    """
    token, found, spare_ms = request.page_token, dict[str, Stock](), deadline.left_ms() / 2
    if token.startswith(b"index/") and not (request.only_short and token.startswith(_IN_INDEX)):
        raise InvalidPageToken()
    if not request.only_short:
        while True:
            entries, token = await scan_page(table, limit - len(found), token, deadline.left_ms())
            stocks = {entry.key.decode(): stock_from_value(entry.value) for entry in entries}
            found |= await drop_removed(index, stocks, request, deadline)
            if not token or len(found) == limit or deadline.is_over(spare_ms):
                return found, token
    after = token.removeprefix(_IN_INDEX).decode(errors="replace")
    async for ids in index.list_ids(SHORT, after, pending, deadline):
        removed = await index.select_removed(ids, deadline)
        wanted = [id for id in ids if not (request.omit_removed and id in removed)]
        for part in split_batches(wanted, limit + 1):
            stocks = await index.read_stocks(part, deadline)
            for id in part:
                stock = stocks.get(id)
                is_short = stock is not None and stock.level is not Level.IN_STOCK
                if is_short and not (id in removed and stock == Stock()):
                    if len(found) == limit:
                        return found, _IN_INDEX + after.encode()
                    found[id] = stocks[id]
                after = id
            if deadline.is_over(spare_ms):
                return found, _IN_INDEX + after.encode()
    return found, b""


async def drop_removed(
    index: ShortageIndex, stocks: dict[str, Stock], request: ListStockRequest, deadline: Deadline
) -> dict[str, Stock]:
    """Drop the removed products that never had stock, or on request all removed ones."""
    doubtful = [id for id, stock in stocks.items() if request.omit_removed or stock == Stock()]
    removed = await index.select_removed(doubtful, deadline)
    return {id: stock for id, stock in stocks.items() if id not in removed}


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
