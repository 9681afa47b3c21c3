"""Two shop processes on a real cluster whose nodes are killed and frozen."""

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from processes.cluster_process import DEADLINE_S, ClusterProcess, Program, until
from timing.polling import pause

from dynamo_client import backups, connect
from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    catalog_pb2,
    catalog_pb2_grpc,
    common_pb2,
    config_pb2,
    config_pb2_grpc,
    session_pb2,
    session_pb2_grpc,
)

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SHOP_COMMAND = (sys.executable, "-P", "-m", "dynamo_shop")
CLIENTS, ADDITIONS, PRODUCTS = 50, 8, 4
ATTEMPTS = 200
RETRYABLE_CODES = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class ShopProcess:
    """A `dynamo-shop serve` process and its stubs."""

    def __init__(self, program: Program, port: int) -> None:
        self.program = program
        self.channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}")
        self.carts: Any = cart_pb2_grpc.CartServiceStub(self.channel)
        self.sessions: Any = session_pb2_grpc.SessionServiceStub(self.channel)
        self.catalog: Any = catalog_pb2_grpc.CatalogServiceStub(self.channel)
        self.health: Any = health_pb2_grpc.HealthStub(self.channel)


@asynccontextmanager
async def shop_process(cluster: ClusterProcess, ready: Path) -> AsyncIterator[ShopProcess]:
    program = Program(
        *SHOP_COMMAND,
        "serve",
        "--seeds",
        cluster.seeds,
        "--port",
        "0",
        "--ready-file",
        str(ready),
    )
    try:
        await until(lambda: port_of(ready) or program.status is not None, "the shop serves")
        assert program.status is None, program.all_output()
        shop = ShopProcess(program, port_of(ready))
        yield shop
        await shop.channel.close()
    finally:
        program.signal(signal.SIGTERM)
        status = await program.ended()
    assert status == 0, program.all_output()
    assert not port_of(ready), "the ready file is removed on exit"


@asynccontextmanager
async def two_shops(
    tmp_path: Path, nodes: int = 3
) -> AsyncIterator[tuple[ClusterProcess, list[ShopProcess]]]:
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(ClusterProcess(tmp_path / "data", nodes))
        shops = [
            await stack.enter_async_context(shop_process(cluster, tmp_path / f"ready{i}"))
            for i in range(2)
        ]
        yield cluster, shops


def port_of(ready: Path) -> int:
    """Return the port in the ready file, or 0 if the file is absent."""
    return int(json.loads(ready.read_text())["port"]) if ready.exists() else 0


async def call_with_retries(method: Any, request: Any) -> Any:
    for _ in range(ATTEMPTS):
        try:
            return await method(request, timeout=2)
        except grpc.aio.AioRpcError as error:
            if error.code() not in RETRYABLE_CODES:
                raise
            await pause()
    raise AssertionError(f"no answer in {ATTEMPTS} attempts")


async def until_health(shop: ShopProcess, status: int) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while (await shop.health.Check(health_pb2.HealthCheckRequest())).status != status:
            await pause()


def addition(product_id: str, request_id: str) -> cart_pb2.AddItemRequest:
    return cart_pb2.AddItemRequest(
        cart_id="alice", product_id=product_id, quantity=1, request_id=request_id
    )


@pytest.mark.long
async def test_additions_count_once_when_a_node_dies(tmp_path: Path) -> None:
    async with two_shops(tmp_path, nodes=5) as (cluster, shops):
        killed: list[int] = []
        completed = 0

        async def add_many(client: int) -> None:
            nonlocal completed
            for i in range(ADDITIONS):
                request = addition(f"p{i % PRODUCTS}", f"{client}-{i}")
                await call_with_retries(shops[client % 2].carts.AddItem, request)
                if i % 3 == 0:  # retry on the other process
                    await call_with_retries(shops[1 - client % 2].carts.AddItem, request)
                completed += 1
                if completed == CLIENTS * ADDITIONS // 3:
                    killed.extend(cluster.kill("n2"))

        await asyncio.gather(*(add_many(client) for client in range(CLIENTS)))
        assert killed
        expected = [(f"p{i}", CLIENTS * ADDITIONS // PRODUCTS) for i in range(PRODUCTS)]
        for shop in shops:
            cart = await call_with_retries(
                shop.carts.GetCart, cart_pb2.GetCartRequest(cart_id="alice")
            )
            assert [(line.product_id, line.quantity) for line in cart.lines] == expected
        await cluster.until_serving(not_by=killed)


@pytest.mark.long
async def test_frozen_majority_fails_calls_within_their_deadline_except_carts(
    tmp_path: Path,
) -> None:
    async with two_shops(tmp_path) as (cluster, (shop, other)):
        await call_with_retries(shop.carts.AddItem, addition("mug", "r1"))
        await cluster.freeze("n2", "n3")
        for method, request in (
            (shop.carts.GetCart, cart_pb2.GetCartRequest(cart_id="alice", require_quorum=True)),
            (other.sessions.Create, session_pb2.CreateSessionRequest(user_id="alice")),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await method(request, timeout=1)
            assert caught.value.code() in RETRYABLE_CODES
            assert "grpc-status-details-bin" in dict([*caught.value.trailing_metadata()])
        await until_health(shop, health_pb2.HealthCheckResponse.NOT_SERVING)
        await shop.carts.AddItem(addition("mug", "r2"), timeout=30)
        cluster.thaw("n2", "n3")
        cart = await call_with_retries(other.carts.AddItem, addition("mug", "r2"))
        assert [(line.product_id, line.quantity) for line in cart.lines] == [("mug", 2)]
        await until_health(shop, health_pb2.HealthCheckResponse.SERVING)


@pytest.mark.long
async def test_revocation_and_product_updates_survive_a_node_kill(tmp_path: Path) -> None:
    async with two_shops(tmp_path) as (cluster, (one, other)):
        request = session_pb2.CreateSessionRequest(user_id="alice")
        session = await call_with_retries(one.sessions.Create, request)
        id = session.session_id
        touch, revoke = session_pb2.TouchSessionRequest, session_pb2.RevokeSessionRequest
        outcomes = await asyncio.gather(
            *(shop.sessions.Touch(touch(session_id=id), timeout=5) for shop in [one, other] * 5),
            other.sessions.Revoke(revoke(session_id=id), timeout=5),
            *(shop.sessions.Touch(touch(session_id=id), timeout=5) for shop in [one, other] * 5),
            return_exceptions=True,
        )
        assert outcomes[10].state == session_pb2.SESSION_STATE_REVOKED  # type: ignore[union-attr]
        killed = cluster.kill("n1")
        for shop in (one, other):
            seen = await call_with_retries(
                shop.sessions.Get, session_pb2.GetSessionRequest(session_id=id)
            )
            assert seen.state == session_pb2.SESSION_STATE_REVOKED
        await cluster.until_serving(not_by=killed)

        for number, shop in enumerate([one, other, one, other]):
            price = common_pb2.Money(currency_code="EUR", units=number)
            product = catalog_pb2.Product(product_id="mug", name="Mug", price=price)
            await call_with_retries(
                shop.catalog.PutProduct, catalog_pb2.PutProductRequest(product=product)
            )
        get = catalog_pb2.GetProductRequest(product_id="mug")
        for shop in (one, other):  # R=1: a replica may be a moment behind
            for _ in range(ATTEMPTS):
                product = await call_with_retries(shop.catalog.GetProduct, get)
                if product.price.units == 3:
                    break
            assert product.price.units == 3

        answer = await one.health.Check(health_pb2.HealthCheckRequest())
        assert answer.status == health_pb2.HealthCheckResponse.SERVING
    for shop in (one, other):
        assert id not in shop.program.all_output()


@pytest.mark.long
async def test_running_shop_notices_restored_tables_and_mark_restored(tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data", 1) as cluster,
        shop_process(cluster, tmp_path / "ready") as shop,
        connect(cluster.seeds) as db,
    ):
        config, ids = config_pb2_grpc.ConfigServiceStub(shop.channel), []

        async def note_restore_id() -> None:
            await until(
                lambda: shop.program.all_output().count('"serving"') > len(ids), "it restarts"
            )
            found = await call_with_retries(config.GetConfig, config_pb2.GetConfigRequest())
            ids.append(found.restore_id)

        await note_restore_id()
        await call_with_retries(shop.carts.AddItem, addition("mug", "r1"))
        await backups.snapshot(db, tmp_path / "all")
        marking = Program(*SHOP_COMMAND, "mark-restored", "--seeds", cluster.seeds)
        assert await marking.ended() == 0, marking.all_output()
        await note_restore_id()
        await backups.restore_table(db, tmp_path / "all", "shop_config", overwrite=True)
        await note_restore_id()
        await db.drop_table("shop_cart")
        await backups.restore_table(db, tmp_path / "all", "shop_cart")
        await note_restore_id()
        cart = await call_with_retries(shop.carts.AddItem, addition("mug", "r2"))
        assert (ids[0], len(set(ids)), cart.lines[0].quantity) == ("", 4, 2)
