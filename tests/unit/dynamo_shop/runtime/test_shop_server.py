"""The gRPC server with the cart, session and catalog services."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from shop.server import Shop, running_shop
from shop.store import Fault, no_faults

from dynamo.errors import Code, Failure
from dynamo_client import QuorumNotReached
from dynamo_protos.shop import cart_pb2, catalog_pb2, common_pb2, session_pb2
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import MESSAGE_BYTES_MAX, start_server
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.session.logic import store_key
from dynamo_shop.store.isolation import QUORUM_WAIT_MS

pytestmark = pytest.mark.usefixtures("grpc_library")

NAMES = ("shop.v1.CartService", "shop.v1.SessionService", "shop.v1.CatalogService")
ADD = cart_pb2.AddItemRequest(cart_id="alice", product_id="mug", quantity=2, request_id="r1")
MUG = catalog_pb2.Product(
    product_id="mug",
    name="Mug",
    price=common_pb2.Money(currency_code="USD", units=8, nanos=50_000_000),
)


@pytest_asyncio.fixture
async def shop() -> AsyncIterator[Shop]:
    async with running_shop() as shop:
        yield shop


async def expect_error(call: Any) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code(), caught.value.details() or ""


def lines_of(cart: cart_pb2.Cart) -> list[tuple[str, int]]:
    return [(line.product_id, line.quantity) for line in cart.lines]


async def test_a_cart_is_filled_changed_and_read(shop: Shop) -> None:
    line = {"cart_id": "alice", "product_id": "mug"}
    assert lines_of(await shop.carts.GetCart(cart_pb2.GetCartRequest(cart_id="alice"))) == []
    assert lines_of(await shop.carts.AddItem(ADD)) == [("mug", 2)]
    assert lines_of(await shop.carts.AddItem(ADD)) == [("mug", 2)]
    request = cart_pb2.SetQuantityRequest(quantity=7, request_id="r2", **line)  # type: ignore[arg-type]
    assert lines_of(await shop.carts.SetQuantity(request)) == [("mug", 7)]
    cart = await shop.carts.GetCart(cart_pb2.GetCartRequest(cart_id="alice"))
    assert (cart.cart_id, lines_of(cart)) == ("alice", [("mug", 7)])
    remove = cart_pb2.RemoveItemRequest(**line, request_id="r3")
    assert lines_of(await shop.carts.RemoveItem(remove)) == []


async def test_merge_carts_and_clear_observed(shop: Shop) -> None:
    await shop.carts.AddItem(ADD)
    request = cart_pb2.MergeCartsRequest(source_cart_id="alice", cart_id="bob")
    carts = await asyncio.gather(*(shop.carts.MergeCarts(request) for _ in range(8)))
    assert [lines_of(cart) for cart in carts] == [[("mug", 2)]] * 8
    assert lines_of(await shop.carts.GetCart(cart_pb2.GetCartRequest(cart_id="alice"))) == []
    clear = cart_pb2.ClearObservedRequest(
        cart_id="bob", context=carts[0].context, request_id="bought"
    )
    assert lines_of(await shop.carts.ClearObserved(clear)) == []


async def test_retry_after_an_unknown_outcome_counts_once(shop: Shop) -> None:
    async def lose_ack(table: str, writes: bool) -> Fault | None:
        return Fault.ACK_LOST if writes else None

    shop.tables.fault_hook = lose_ack
    code, details = await expect_error(shop.carts.AddItem(ADD))
    assert code is grpc.StatusCode.UNAVAILABLE
    assert "unknown; repeat the call" in details
    shop.tables.fault_hook = no_faults
    assert lines_of(await shop.carts.AddItem(ADD)) == [("mug", 2)]


async def test_call_deadline_reaches_the_store(shop: Shop) -> None:
    await shop.carts.AddItem(ADD, timeout=30)
    assert shop.cart_table.timeouts == [QUORUM_WAIT_MS] * 2
    shop.cart_table.timeouts.clear()
    shop.tables.isolation.quorum_loss = QuorumNotReached(Failure(Code.QUORUM_NOT_REACHED))
    await shop.carts.AddItem(ADD)
    await shop.carts.AddItem(ADD, timeout=30)
    first, then, second, last = shop.cart_table.timeouts
    assert 900 < then < first <= 1000
    assert 25_000 < last < second < 30_000


async def test_a_store_without_a_quorum_is_unavailable(shop: Shop) -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3)
    shop.product_table.error = QuorumNotReached(failure)
    request = catalog_pb2.GetProductRequest(product_id="mug")
    code, details = await expect_error(shop.catalog.GetProduct(request))
    assert code is grpc.StatusCode.UNAVAILABLE
    assert "needed 2, got 1 of 3" in details


@pytest.mark.parametrize("field", ["cart_id", "product_id", "request_id", "quantity"])
async def test_missing_field_is_rejected(shop: Shop, field: str) -> None:
    request = cart_pb2.AddItemRequest()
    request.CopyFrom(ADD)
    request.ClearField(field)  # type: ignore[arg-type]
    code, details = await expect_error(shop.carts.AddItem(request))
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert field in details
    assert not shop.cart_table.records


@pytest.mark.parametrize("data", [b"\xff\xff garbage", b"\x0a\x02\xff\xfe"])
async def test_unparsable_request_is_an_invalid_argument(shop: Shop, data: bytes) -> None:
    for name in ("CartService/AddItem", "SessionService/Revoke", "CatalogService/PutProduct"):
        method: Any = shop.channel.unary_unary(f"/shop.v1.{name}")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await method(data)
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert "cannot be parsed" in (caught.value.details() or "")
        assert "grpc-status-details-bin" in dict([*caught.value.trailing_metadata()])


async def test_a_session_is_made_touched_and_revoked(shop: Shop) -> None:
    created = await shop.sessions.Create(
        session_pb2.CreateSessionRequest(user_id="u1", ttl_ms=60_000)
    )
    assert (created.user_id, created.state) == ("u1", session_pb2.SESSION_STATE_ACTIVE)
    assert created.expires_ms == created.created_ms + 60_000
    assert list(shop.session_table.items) == [store_key(created.session_id)]
    id = created.session_id
    touched = await shop.sessions.Touch(session_pb2.TouchSessionRequest(session_id=id))
    assert touched.expires_ms >= created.expires_ms
    revoked = await shop.sessions.Revoke(session_pb2.RevokeSessionRequest(session_id=id))
    assert revoked.state == session_pb2.SESSION_STATE_REVOKED
    again = await shop.sessions.Get(session_pb2.GetSessionRequest(session_id=id))
    assert again == revoked
    code, details = await expect_error(
        shop.sessions.Touch(session_pb2.TouchSessionRequest(session_id=id))
    )
    assert (code, details) == (grpc.StatusCode.FAILED_PRECONDITION, "the session is revoked")


async def test_session_ids_are_unique_and_validated(shop: Shop) -> None:
    request = session_pb2.CreateSessionRequest(user_id="u1")
    created = [await shop.sessions.Create(request) for _ in range(3)]
    assert len({each.session_id for each in created}) == 3
    unknown = session_pb2.GetSessionRequest(session_id="0" * 32)
    assert (await expect_error(shop.sessions.Get(unknown)))[0] is grpc.StatusCode.NOT_FOUND
    wrong = session_pb2.GetSessionRequest(session_id="my secret")
    code, details = await expect_error(shop.sessions.Get(wrong))
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert "secret" not in details


async def test_products_are_written_read_and_removed(shop: Shop) -> None:
    assert await shop.catalog.PutProduct(catalog_pb2.PutProductRequest(product=MUG)) == MUG
    assert await shop.catalog.GetProduct(catalog_pb2.GetProductRequest(product_id="mug")) == MUG
    batch = catalog_pb2.BatchGetProductsRequest(product_ids=["pot", "mug", "mug"])
    several = await shop.catalog.BatchGetProducts(batch)
    assert (list(several.products), list(several.missing)) == ([MUG], ["pot"])
    await shop.catalog.DeleteProduct(catalog_pb2.DeleteProductRequest(product_id="mug"))
    assert shop.product_table.quorums == [2, 2], (
        "N-W+1: writes come after all that was acknowledged"
    )
    request = catalog_pb2.GetProductRequest(product_id="mug")
    code, details = await expect_error(shop.catalog.GetProduct(request))
    assert (code, details) == (grpc.StatusCode.NOT_FOUND, "there is no product 'mug'")


async def test_a_wrong_product_or_batch_is_refused(shop: Shop) -> None:
    nothing = catalog_pb2.PutProductRequest()
    code, _ = await expect_error(shop.catalog.PutProduct(nothing))
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    batch = catalog_pb2.BatchGetProductsRequest(
        product_ids=["p"] * 3 + [f"p{i}" for i in range(50)]
    )
    code, _ = await expect_error(shop.catalog.BatchGetProducts(batch))
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_concurrent_call_limit() -> None:
    go, entered = asyncio.Event(), asyncio.Event()

    async def held(table: str, writes: bool) -> None:
        entered.set()
        await go.wait()

    async with running_shop(calls_max=1) as shop:
        shop.tables.fault_hook = held
        first = asyncio.ensure_future(shop.carts.AddItem(ADD, timeout=30))
        await entered.wait()
        code, details = await expect_error(shop.carts.AddItem(ADD))
        assert (code, details) == (
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            "1 calls are in flight; retry later",
        )
        go.set()
        assert lines_of(await first) == [("mug", 2)]


async def test_shop_message_size_limit(shop: Shop) -> None:
    product = catalog_pb2.Product(product_id="mug", name="x" * (MESSAGE_BYTES_MAX + 1))
    code, _ = await expect_error(
        shop.catalog.PutProduct(catalog_pb2.PutProductRequest(product=product))
    )
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_shutdown_drains_calls_and_rejects_new_ones(shop: Shop) -> None:
    go, entered = asyncio.Event(), asyncio.Event()

    async def held(table: str, writes: bool) -> None:
        entered.set()
        await go.wait()

    shop.tables.fault_hook = held
    first = asyncio.ensure_future(shop.carts.AddItem(ADD, timeout=30))
    await entered.wait()
    stopping = asyncio.ensure_future(shop.server.stop(30))
    while (await shop.health.Check(health_pb2.HealthCheckRequest())).status == 1:
        await asyncio.sleep(0)
    code, _ = await expect_error(shop.carts.AddItem(ADD))
    assert code is grpc.StatusCode.UNAVAILABLE
    go.set()
    assert lines_of(await first) == [("mug", 2)]
    await stopping


async def test_revoke_all_keeps_later_sessions(shop: Shop) -> None:
    create = session_pb2.CreateSessionRequest(user_id="alice")
    before = await shop.sessions.Create(create)
    await shop.sessions.RevokeAll(session_pb2.RevokeAllRequest(user_id="alice"))
    after = await shop.sessions.Create(create)
    states = [
        (await shop.sessions.Get(session_pb2.GetSessionRequest(session_id=each.session_id))).state
        for each in (before, after)
    ]
    assert states == [session_pb2.SESSION_STATE_REVOKED, session_pb2.SESSION_STATE_ACTIVE]
    touch = session_pb2.TouchSessionRequest(session_id=before.session_id)
    code, _ = await expect_error(shop.sessions.Touch(touch))
    assert code is grpc.StatusCode.FAILED_PRECONDITION


async def test_health_and_reflection_know_the_services(shop: Shop) -> None:
    for name in ("", *NAMES):
        answer = await shop.health.Check(health_pb2.HealthCheckRequest(service=name))
        assert answer.status == health_pb2.HealthCheckResponse.SERVING
    await shop.server.set_serving(False)
    answer = await shop.health.Check(health_pb2.HealthCheckRequest(service=NAMES[0]))
    assert answer.status == health_pb2.HealthCheckResponse.NOT_SERVING
    stub: Any = reflection_pb2_grpc.ServerReflectionStub(shop.channel)
    ask = reflection_pb2.ServerReflectionRequest(list_services="")
    async for listed in stub.ServerReflectionInfo(iter([ask])):
        names = {service.name for service in listed.list_services_response.service}
        assert set(NAMES) <= names
        break


async def test_port_in_use_is_reported(shop: Shop) -> None:
    host: Any = ServiceHost(Calls(), None, Peers())  # type: ignore[arg-type]
    with pytest.raises(CannotServe, match="cannot be used"):
        await start_server([], host, "127.0.0.1", shop.server.port)
