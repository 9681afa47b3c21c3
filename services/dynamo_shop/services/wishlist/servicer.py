"""gRPC handlers for `shop.v1.WishlistService`; see wishlist.proto.

shop_wishlist         user id -> CRDT map with the set `products`
shop_wishlist_share   user id -> SHA-256 of the share token, which is USER_ID.SECRET
"""

import hmac
import secrets
from contextlib import suppress
from typing import Any

from dynamo_protos.shop import privacy_pb2, wishlist_pb2_grpc
from dynamo_protos.shop.wishlist_pb2 import (
    MergeWishlistsRequest,
    MergeWishlistsResponse,
    Wishlist,
    WishlistRequest,
    WishlistShare,
    WishRequest,
)
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded, NotFound, PeerFailed
from dynamo_shop.domain.ids import ID_CHARS_MAX, check_id, hash_text
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.clients.references import is_unknown_product
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

WISHLISTS = TableSpec("shop_wishlist", "crdt")
SHARES = TableSpec("shop_wishlist_share", "strong")

WISHES_MAX = 500
"""Products per list. Concurrent additions may exceed it."""


class WishlistService(wishlist_pb2_grpc.WishlistServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._peers = host.calls, host.peers
        self._lists = host.tables.table(WISHLISTS.name)
        self._shares = host.tables.strong(SHARES.name)

    @read_rpc
    async def GetWishlist(self, request: WishlistRequest, timeout_ms: float) -> Wishlist:
        return await self._read(request.user_id, Deadline(timeout_ms))

    @write_rpc
    async def AddWish(self, request: WishRequest, timeout_ms: float) -> Wishlist:
        check_id("product_id", request.product_id)
        deadline = Deadline(timeout_ms)
        with suppress(PeerFailed):  # wishes outlast an outage of the catalog
            half = Deadline(timeout_ms / 2)
            if await is_unknown_product(self._peers, request.product_id, half, even_removed=False):
                raise InvalidArgument("product_id", "product_id is not in the catalog")
        products = {*await self._open(request.user_id, deadline).get(), request.product_id}
        if len(products) > WISHES_MAX:
            raise LimitExceeded(f"the wishlist has {WISHES_MAX} products; remove one first")
        await self._open(request.user_id, deadline).add(request.product_id)
        return Wishlist(product_ids=sorted(products))

    @write_rpc
    async def RemoveWish(self, request: WishRequest, timeout_ms: float) -> Wishlist:
        check_id("product_id", request.product_id)
        deadline = Deadline(timeout_ms)
        products = await self._open(request.user_id, deadline).get()
        await self._open(request.user_id, deadline).remove(request.product_id)
        return Wishlist(product_ids=sorted(products - {request.product_id}))

    @write_rpc
    async def MergeWishlists(
        self, request: MergeWishlistsRequest, timeout_ms: float
    ) -> MergeWishlistsResponse:
        """Add before removing, so that a failure in between loses nothing."""
        source, target, deadline = request.source_user_id, request.user_id, Deadline(timeout_ms)
        check_id("source_user_id", source)
        check_id("user_id", target)
        wishes = await self._open(source, deadline).get()
        if wishes and source != target:
            kept = set(await self._open(target, deadline).get())
            with after_first_write():
                for id in sorted(wishes):
                    if id in kept or len(kept) < WISHES_MAX:
                        kept.add(id)
                        await self._open(target, deadline).add(id)
                        await self._open(source, deadline).remove(id)
        return MergeWishlistsResponse()

    @write_rpc
    async def ShareWishlist(self, request: WishlistRequest, timeout_ms: float) -> WishlistShare:
        check_id("user_id", request.user_id)
        token = f"{request.user_id}.{secrets.token_hex(16)}"
        await self._shares.put(request.user_id, hash_text(token), timeout_ms=timeout_ms)
        return WishlistShare(share_token=token)

    @write_rpc
    async def UnshareWishlist(self, request: WishlistRequest, timeout_ms: float) -> WishlistShare:
        check_id("user_id", request.user_id)
        await self._shares.delete(request.user_id, timeout_ms=timeout_ms)
        return WishlistShare()

    @read_rpc
    async def GetSharedWishlist(self, request: WishlistShare, timeout_ms: float) -> Wishlist:
        deadline, user_id = Deadline(timeout_ms), request.share_token.rpartition(".")[0]
        if 0 < len(user_id) <= ID_CHARS_MAX:
            stored = (await self._shares.get(user_id, timeout_ms=timeout_ms)).get(b"")
            if hmac.compare_digest(stored, hash_text(request.share_token)):
                return await self._read(user_id, deadline)
        raise NotFound("no wishlist is shared under this token; ask its owner for a new link")

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        wishlist = await self._read(request.user_id, Deadline(timeout_ms))
        records = [build_user_record("wishlist", wishlist)] if wishlist.product_ids else []
        return privacy_pb2.UserData(records=records)

    @write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        deadline = Deadline(timeout_ms)
        await self._open(request.user_id, deadline).clear()
        await self._shares.delete(request.user_id, timeout_ms=deadline.left_ms())
        return privacy_pb2.Erasure()

    def _open(self, user_id: str, deadline: Deadline) -> Any:
        """Return the user's CRDT set."""
        check_id("user_id", user_id)
        return self._lists.map(user_id, timeout_ms=deadline.left_ms()).set("products")

    async def _read(self, user_id: str, deadline: Deadline) -> Wishlist:
        return Wishlist(product_ids=sorted(await self._open(user_id, deadline).get()))


SERVICE = Service(
    name="wishlist",
    grpc_names=("shop.v1.WishlistService",),
    make=WishlistService,
    register=wishlist_pb2_grpc.add_WishlistServiceServicer_to_server,
    tables=(WISHLISTS, SHARES),
    uses=("catalog",),
)
