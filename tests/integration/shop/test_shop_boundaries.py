"""Kill a real orchestrator around every saga save; check idempotency and card secrecy."""

import asyncio
import json
import signal
import sys
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any
from urllib.request import urlopen

import grpc.aio
import pytest
from programs import shop_crash
from shop.canary import CANARY, forms
from shop.scenario import purchase
from timing.polling import pause

from dynamo_bench.shop.buyers import PRODUCT, Buyers, Purchase
from dynamo_bench.shop.calls import Retrier, channel
from dynamo_bench.shop.checks import Inspector
from dynamo_bench.shop.process import ShopProcess
from dynamo_bench.shop.stubs import Stubs
from dynamo_bench.shop.verdicts import build_verdicts
from dynamo_protos.shop import cart_pb2, checkout_pb2, provider_pb2_grpc, vault_pb2, vault_pb2_grpc
from dynamo_shop.services.checkout.purchase import order_id_of
from dynamo_shop.services.registry import SERVICES

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]

SAVES = 4
"""At creation, before the pivot, after confirmation and at the end."""
BOUNDARIES = [(side, save + 1) for save in range(SAVES) for side in ("before", "after")]
UNITS = len(BOUNDARIES) + 1
RETRIER = Retrier(Random(1))


async def test_saga_survives_a_kill_around_every_save(tmp_path: Path) -> None:
    async with (
        asyncio.timeout(400),
        ShopProcess("--stock", str(UNITS), directory=tmp_path) as shop,
        channel(shop.facts["shop"]) as services,
        channel(shop.facts["vault"]) as vault,
        channel(shop.facts["provider"]) as provider,
    ):
        stubs, cards = Stubs(services), vault_pb2_grpc.VaultServiceStub(vault)
        card = vault_pb2.TokenizeRequest(
            number=CANARY, security_code="123", expiration_year=2099, expiration_month=1
        )
        token = (await RETRIER.call(cards.Tokenize, card)).card_token
        requests = [
            await _prepare_purchase(stubs, f"buyer-{number}", token) for number in range(UNITS)
        ]
        await _check_idempotency(shop, stubs, requests[-1])
        for boundary, request in zip(BOUNDARIES, requests, strict=False):
            await _crash_orchestrator(shop, boundary, request, tmp_path / f"{request.user_id}.json")
        buyers = Buyers([stubs], cards, RETRIER, 1)
        buyers.purchases = [Purchase(each, await _place_order(stubs, each)) for each in requests]
        ledger = provider_pb2_grpc.ProviderServiceStub(provider)
        inspector = Inspector(stubs, ledger, Path(shop.facts["mails"]), RETRIER)
        seen = await inspector.seen(buyers, [request.user_id for request in requests])
        assert [each for each in build_verdicts(UNITS, buyers, seen) if not each.holds] == []
        assert seen.stages == {"done": UNITS}
        assert max(seen.mails.values()) > 1, "a kill between send and save causes a resend"
        await asyncio.to_thread(_check_no_card_leak, shop, tmp_path, token)


async def _prepare_purchase(stubs: Stubs, name: str, token: str) -> Any:
    add = cart_pb2.AddItemRequest(cart_id=name, product_id=PRODUCT, quantity=1, request_id="a")
    await RETRIER.call(stubs.carts.AddItem, add)
    return purchase(name, token)


async def _place_order(stubs: Stubs, request: Any) -> Any:
    while True:
        answer = await RETRIER.call(stubs.checkout.PlaceOrder, request)
        if answer.state != checkout_pb2.CHECKOUT_STATE_PENDING:
            return answer


async def _check_idempotency(shop: ShopProcess, stubs: Stubs, request: Any) -> None:
    answers = await asyncio.gather(*(_place_order(stubs, request) for _ in range(50)))
    assert shop.kill("shop")
    assert answers == [await _place_order(stubs, request)] * 50
    with pytest.raises(grpc.aio.AioRpcError, match="was used for another purchase"):
        await _place_order(stubs, purchase(request.user_id, "another"))


async def _crash_orchestrator(
    shop: ShopProcess, boundary: tuple[str, int], request: Any, ready: Path
) -> None:
    """Start the purchase in an orchestrator that crashes, leaving it to the shop's.

    It has no events, so that it makes every save itself.
    """
    names = [name for name in SERVICES if name not in ("checkout", "events")]
    peers = [f"--peer={name}={shop.facts['shop']}" for name in names]
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-P",
        shop_crash.__file__,
        *map(str, boundary),
        order_id_of(request.user_id, request.idempotency_key),
        "serve",
        "checkout",
        "--port=0",
        f"--ready-file={ready}",
        *peers,
        f"--seeds={','.join(shop.facts['seeds'])}",
    )
    try:
        while (port := _port(ready)) is None:
            assert process.returncode is None
            await pause()
        async with channel(f"127.0.0.1:{port}") as own:
            with suppress(grpc.aio.AioRpcError):
                await Stubs(own).checkout.PlaceOrder(request, timeout=30)
        assert await process.wait() == -signal.SIGKILL
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


def _port(ready: Path) -> int | None:
    return json.loads(ready.read_text())["port"] if ready.exists() else None


def _check_no_card_leak(shop: ShopProcess, directory: Path, token: str) -> None:
    """Search the store, ledger, emails, logs and metrics for the card number."""
    sources = {str(file): file.read_bytes() for file in directory.rglob("*") if file.is_file()}
    for name, address in shop.facts["metrics"].items():
        with urlopen(f"http://{address}/metrics", timeout=10) as page:
            sources[name] = page.read()
    assert b"Tokenize" in sources["vault"]
    assert sum(token.encode() in data for data in sources.values()) >= 3, (
        "the search must find the token"
    )
    for name, data in sources.items():
        assert not [form for form in forms(CANARY) if form in data], name
