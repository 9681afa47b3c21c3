"""`dynamo-shop up --secure`: services authenticate each other and reach only their own tables."""

import asyncio
import json
import sys
from pathlib import Path

import grpc
import httpx
import pytest

from dynamo_bench.shop.process import ShopProcess
from dynamo_client import PermissionDenied
from dynamo_protos.shop import order_pb2, order_pb2_grpc, vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.security.credentials import VARIABLE, connect_store

pytestmark = [pytest.mark.slow, pytest.mark.integration]

GET_ORDER = order_pb2.GetOrderRequest(order_id="absent")


async def _get_order_error(address, caller):
    async with Peers(address, caller=caller) as peers:
        orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        with pytest.raises(PeerFailed) as raised:
            await call_peer(orders.GetOrder, GET_ORDER, 20_000)
    return raised.value.code


async def test_secured_shop_sells_and_confines_each_service(monkeypatch):
    async with ShopProcess("--secure", "--apart", "inventory") as shop:
        facts, seeds = shop.facts, ",".join(shop.facts["seeds"])
        assert await _get_order_error(facts["shop"], "checkout") == "UNAVAILABLE"  # plaintext
        replay = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "dynamo_shop", "replay", "--seeds", seeds),
            stderr=asyncio.subprocess.PIPE,
        )
        assert b"--credentials DIR" in (await replay.communicate())[1]
        monkeypatch.setenv(VARIABLE, facts["credentials"])

        data = str(Path(facts["run"]).parent)
        demo = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "dynamo_shop", "demo", "--json", "--data", data),
            *("--address", facts["shop"]),
            stdout=asyncio.subprocess.PIPE,
        )
        output, _ = await demo.communicate()
        assert demo.returncode == 0, shop.log_tail()
        assert "CONFIRMED" in json.dumps(json.loads(output))
        async with httpx.AsyncClient(base_url=facts["gateway"], trust_env=False) as web:
            assert (await web.get("/api/products/OLJCESPC7Z", timeout=20)).status_code == 200

        assert await _get_order_error(facts["shop"], "checkout") == "NOT_FOUND"
        assert await _get_order_error(f"ipv4:{facts['shop']}", "checkout") == "NOT_FOUND"  # checked
        assert await _get_order_error(facts["shop"], "ads") == "PERMISSION_DENIED"
        assert await _get_order_error(facts["vault"], "checkout") == "UNAVAILABLE"  # wrong name
        async with Peers(facts["vault"], caller="gateway") as peers:
            vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)
            with pytest.raises(grpc.aio.AioRpcError) as raised:
                await vault.GetKey(vault_pb2.GetKeyRequest(), timeout=20)
            assert raised.value.code() is grpc.StatusCode.PERMISSION_DENIED

        async with connect_store(seeds, "payment") as database:
            assert not (await database.strong("shop_payment").get("absent")).found
            await database.table("shop_alarm").get("payment/0")
            for denied in (
                database.strong("shop_order").get,
                database.strong("shop_vault").get,
                database.table("shop_alarm").get,
            ):
                with pytest.raises(PermissionDenied):
                    await denied("saga/0")
