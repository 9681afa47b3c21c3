"""Find the variants whose reviews are shown together.

A review is stored under the variant for which it was written, so it follows that variant into
another group. Every method may raise PeerFailed or DynamoError.
"""

import asyncio
from collections.abc import Sequence
from functools import partial

from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.services.review.reader import CACHE_TTL_S, CACHED_PRODUCTS_MAX, ReviewReader
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

READ_CONCURRENCY = 8


class ReviewedVariants:
    def __init__(self, peers: Peers, reader: ReviewReader) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._reader = reader
        self._reviewed = Cache[str, list[str]](CACHED_PRODUCTS_MAX, CACHE_TTL_S)

    async def expand(self, ids: Sequence[str], deadline: Deadline) -> list[list[str]]:
        """Return for each product its own id, and those of its variants that have reviews."""
        if not ids:
            return []
        request = catalog_pb2.BatchGetProductsRequest(product_ids=ids)
        found = await call_peer(self._catalog.BatchGetProducts, request, deadline.left_ms())
        group_ids = {each.product_id: each.group_id for each in found.products}

        async def expand_one(id: str) -> list[str]:
            if not (group_id := group_ids.get(id)):
                return [id]
            load = partial(self._list_reviewed, group_id, deadline)
            return sorted({id, *await self._reviewed.get(group_id, load)})

        return await asyncio.gather(*map(expand_one, ids))

    def forget(self, group_id: str) -> None:
        self._reviewed.invalidate(group_id)

    async def list_ids(self, group_id: str, deadline: Deadline) -> list[str]:
        request, ids = catalog_pb2.ListVariantsRequest(group_id=group_id), list[str]()
        while True:
            page = await call_peer(self._catalog.ListVariants, request, deadline.left_ms())
            ids += [each.product_id for each in page.products]
            if not page.next_page_token:
                return ids
            request.page_token = page.next_page_token

    async def _list_reviewed(self, group_id: str, deadline: Deadline) -> list[str]:
        reviewed = []

        async def check(id: str) -> None:
            if await self._reader.has_reviews(id, deadline):
                reviewed.append(id)

        await for_each(await self.list_ids(group_id, deadline), check, READ_CONCURRENCY)
        return reviewed
