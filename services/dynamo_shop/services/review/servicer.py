"""gRPC handlers for `shop.v1.ReviewService`; see review.proto.

    shop_review           product id, user id  -> review (the key allows one per user and product)
    shop_review_of_user   user id, product id  -> nothing (index for export and erasure)

The index entry is written before the review and deleted after it.
"""

import asyncio
import re
from collections.abc import Callable, Set
from typing import Any

from dynamo_client import DynamoError
from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    privacy_pb2,
    review_pb2,
    review_pb2_grpc,
)
from dynamo_shop.domain.errors import InvalidArgument, InvalidPageToken, LimitExceeded, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.domain.products.offers import is_product_or_its_offer
from dynamo_shop.domain.settings import Feature
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.runtime.traffic import Traffic
from dynamo_shop.services.review.groups import GroupSummaries, GroupSummary
from dynamo_shop.services.review.logic import (
    STARS,
    PageQuery,
    as_value,
    build_rating,
    from_value,
    parse_review,
    to_proto,
)
from dynamo_shop.services.review.reader import NEWEST, REVIEWS, ReviewReader
from dynamo_shop.store.batches import drop_errors, require_all
from dynamo_shop.store.paging import parse_limit
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.deadline import Deadline

REVIEWS_OF_USER = TableSpec("shop_review_of_user", "lww", must_survive_region=True)

REVIEWS_MAX = 2_000
"""Per product. Raising it slows the later pages of a popular product's reviews."""
PAGE_DEFAULT, PAGE_MAX = 20, 100
RATINGS_MAX = 50
VERIFIED_PAGES = 5
"""Pages of 100 recent orders that are searched for a purchase."""


class ReviewService(review_pb2_grpc.ReviewServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._host = host.calls, host
        self._reviews = host.tables.strong(REVIEWS.name)
        self._of_user = host.tables.table(REVIEWS_OF_USER.name)
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._orders = host.peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._reader = ReviewReader(host)
        self._groups = GroupSummaries(host, self._reader)

    @write_rpc
    async def PutReview(
        self, request: review_pb2.PutReviewRequest, timeout_ms: float
    ) -> review_pb2.Review:
        review, deadline = parse_review(request.review), Deadline(timeout_ms)
        self._host.flags.require(Feature.REVIEW_SUBMISSION)
        product_id, user_id = review.product_id, review.user_id
        get = catalog_pb2.GetProductRequest(product_id=product_id)
        group_id = (await call_peer(self._catalog.GetProduct, get, deadline.left_ms())).group_id
        ids = {product_id}
        if request.with_variants and group_id:
            ids.update(await self._groups.list_ids(group_id, deadline))
            earlier = await self._select_reviewed(user_id, ids, deadline)
            product_id = product_id if product_id in earlier else min(earlier, default=product_id)
        stored = await self._reader.list_all(product_id, deadline)
        if sum(each.user_id != user_id for each in stored) >= REVIEWS_MAX:
            raise LimitExceeded(f"{product_id} has {REVIEWS_MAX:,} reviews and takes no more")
        review = review._replace(
            product_id=product_id,
            verified_purchase=await self._has_ordered(user_id, ids, deadline),
            written_ms=self._host.wall_ms(),
        )
        await self._of_user.put(user_id, None, sort_key=product_id, timeout_ms=deadline.left_ms())

        def revise(value: Any) -> list[Any]:
            return as_value(review.revise(from_value(value) if value else None))

        return await self._update(product_id, user_id, revise, deadline)

    @write_rpc
    async def ModerateReview(
        self, request: review_pb2.ModerateReviewRequest, timeout_ms: float
    ) -> review_pb2.Review:
        check_id("product_id", request.product_id)
        check_id("user_id", request.user_id)

        def moderate(value: Any) -> list[Any]:
            if not value or from_value(value).is_withdrawn:
                raise NotFound(f"{request.user_id} has not reviewed {request.product_id}")
            return as_value(from_value(value)._replace(hidden=request.hidden))

        deadline = Deadline(timeout_ms)
        return await self._update(request.product_id, request.user_id, moderate, deadline)

    @write_rpc
    async def DeleteReview(
        self, request: review_pb2.DeleteReviewRequest, timeout_ms: float
    ) -> review_pb2.DeleteReviewResponse:
        check_id("product_id", request.product_id)
        check_id("user_id", request.user_id)
        product_id, user_id, deadline = request.product_id, request.user_id, Deadline(timeout_ms)
        item = await self._reviews.get(product_id, sort_key=user_id, timeout_ms=timeout_ms)
        if item.found and (stored := from_value(item.value)).hidden:
            # The mark stays, or deleting and writing again would undo the moderation.
            await self._update(product_id, user_id, lambda _: as_value(stored.withdraw()), deadline)
        else:
            await self._delete(product_id, user_id, deadline)
        return review_pb2.DeleteReviewResponse()

    @read_rpc
    async def ListProductReviews(
        self, request: review_pb2.ListProductReviewsRequest, timeout_ms: float
    ) -> review_pb2.ListProductReviewsResponse:
        check_id("product_id", request.product_id)
        limit = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX)
        page = PageQuery(_parse_token(request.page_token), limit + 1, request.include_hidden)
        id, deadline, reader = request.product_id, Deadline(timeout_ms), self._reader
        groups = await self._groups.read([id], deadline) if request.with_variants else {}
        group = require_all(groups).get(id)
        histogram = await self._count_stars(id, group, deadline)
        if group is not None:
            rest = await self._groups.list_page(id, group, page, deadline)
        elif page.after or page.include_hidden or page.size > NEWEST:
            rest = page.select(await reader.list_all(id, deadline))
        else:
            rest = page.select(await reader.list_newest(id, deadline))
        return review_pb2.ListProductReviewsResponse(
            reviews=map(to_proto, rest[:limit]),
            next_page_token="{}-{}".format(*rest[limit - 1].position) if rest[limit:] else "",
            rating=build_rating(id, histogram),
        )

    @read_rpc
    async def BatchGetRatings(
        self, request: review_pb2.BatchGetRatingsRequest, timeout_ms: float
    ) -> review_pb2.BatchGetRatingsResponse:
        ids, deadline = request.product_ids, Deadline(timeout_ms)
        if len(ids) > RATINGS_MAX:
            raise InvalidArgument("product_ids", f"give at most {RATINGS_MAX} product_ids")
        for id in ids:
            check_id("product_ids", id)
        if request.partial_after_ms:
            deadline = Deadline(min(timeout_ms, request.partial_after_ms))
        groups = await self._groups.read(ids, deadline) if request.with_variants else {}

        async def count(id: str) -> list[int] | DynamoError:
            group = groups.get(id)
            if isinstance(group, DynamoError):
                return group
            try:
                return await self._count_stars(id, group, deadline)
            except DynamoError as error:
                return error

        results = dict(zip(ids, await asyncio.gather(*map(count, ids)), strict=True))
        histograms = drop_errors(results) if request.partial_after_ms else require_all(results)
        ratings = [build_rating(id, histograms[id]) for id in ids if id in histograms]
        return review_pb2.BatchGetRatingsResponse(ratings=ratings)

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        user_id, deadline, data = request.user_id, Deadline(timeout_ms), privacy_pb2.UserData()
        ids = await self._list_reviewed(user_id, request.page_token, deadline)
        for id in ids:
            item = await self._reviews.get(id, sort_key=user_id, timeout_ms=deadline.left_ms())
            if item.found:
                data.records.append(build_user_record("review", to_proto(from_value(item.value))))
        data.next_page_token = ids[-1] if len(ids) == PAGE_MAX else ""
        return data

    @write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        deadline = Deadline(timeout_ms)
        while ids := await self._list_reviewed(request.user_id, "", deadline):
            for id in ids:
                await self._delete(id, request.user_id, deadline)
        return privacy_pb2.Erasure()

    async def work(self) -> None:
        await self._groups.run()

    async def _count_stars(
        self, id: str, group: GroupSummary | None, deadline: Deadline
    ) -> list[int]:
        if group is None:
            return (await self._reader.summarize(id, deadline)).histogram
        return [sum(each.histogram[at] for each in group.values()) for at in range(len(STARS))]

    async def _select_reviewed(self, user_id: str, ids: Set[str], deadline: Deadline) -> set[str]:
        entries = self._of_user.query(user_id, start=min(ids), timeout_ms=deadline.left_ms())
        return {id async for entry in entries if (id := entry.sort_key.decode()) in ids}

    async def _list_reviewed(self, user_id: str, after: str, deadline: Deadline) -> list[str]:
        check_id("user_id", user_id)
        entries = self._of_user.query(
            user_id, start=f"{after}\0", limit=PAGE_MAX, timeout_ms=deadline.left_ms()
        )
        return [entry.sort_key.decode() async for entry in entries]

    async def _update(
        self, product_id: str, user_id: str, change: Callable[[Any], Any], deadline: Deadline
    ) -> review_pb2.Review:
        async with self._groups.changing(product_id, deadline):
            item = await self._reviews.update(
                product_id, change, sort_key=user_id, timeout_ms=deadline.left_ms()
            )
        return to_proto(from_value(item.value))

    async def _delete(self, product_id: str, user_id: str, deadline: Deadline) -> None:
        async with self._groups.changing(product_id, deadline):
            await self._reviews.delete(product_id, sort_key=user_id, timeout_ms=deadline.left_ms())
        with after_first_write():
            await self._of_user.delete(user_id, sort_key=product_id, timeout_ms=deadline.left_ms())

    async def _has_ordered(self, user_id: str, product_ids: Set[str], deadline: Deadline) -> bool:
        request = order_pb2.ListOrdersRequest(user_id=user_id, limit=100)
        for _ in range(0 if self._host.peers.missing("order") else VERIFIED_PAGES):
            page = await call_peer(self._orders.ListOrders, request, deadline.left_ms())
            kept = [each for each in page.orders if each.state != order_pb2.ORDER_STATE_CANCELLED]
            ids = {line.product_id for order in kept for line in order.lines}
            if any(is_product_or_its_offer(id, each) for id in ids for each in product_ids):
                return True
            if not page.next_page_token:
                break
            request.page_token = page.next_page_token
        return False


def _parse_token(token: str) -> tuple[int, str] | None:
    if match := re.fullmatch("([0-9]{1,15})-(.+)", token):
        return int(match[1]), match[2]
    if token:
        raise InvalidPageToken()
    return None


SERVICE = Service(
    name="review",
    grpc_names=("shop.v1.ReviewService",),
    make=ReviewService,
    register=review_pb2_grpc.add_ReviewServiceServicer_to_server,
    tables=(REVIEWS, REVIEWS_OF_USER, declare_timers("rating")),
    work=ReviewService.work,
    needs=("catalog",),
    uses=("order",),
    traffic=Traffic.BROWSE,
)
