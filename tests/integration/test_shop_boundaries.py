"""Real processes: an orchestrator is killed on each side of every save of a saga, one key is asked
fifty times at once and after a restart, and the card of all that is found nowhere."""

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
import shop_dying
from cluster_process import pause
from shop_canary import CANARY, forms
from shop_town import purchase

from dynamo_bench.shop.buyers import PRODUCT, Buyers, Purchase
from dynamo_bench.shop.calls import Patience, channel
from dynamo_bench.shop.checks import Inspector
from dynamo_bench.shop.process import OpenShop
from dynamo_bench.shop.stubs import Stubs
from dynamo_bench.shop.verdicts import verdicts
from dynamo_protos.shop import cart_pb2, checkout_pb2, provider_pb2_grpc, vault_pb2, vault_pb2_grpc
from dynamo_shop.checkout.purchase import order_id_of
from dynamo_shop.checkout.saga import BUYING, FINISHING
from dynamo_shop.services import SERVICES

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]

SAVES = len(BUYING) + len(FINISHING) + 1
BOUNDARIES = [(side, save + 1) for save in range(SAVES) for side in ("before", "after")]
UNITS = len(BOUNDARIES) + 1
PATIENCE = Patience(Random(1))


async def test_a_kill_at_every_step_boundary_changes_nothing(tmp_path: Path) -> None:
    async with (
        asyncio.timeout(400),
        OpenShop("--stock", str(UNITS), directory=tmp_path) as shop,
        channel(shop.facts["shop"]) as services,
        channel(shop.facts["vault"]) as vault,
        channel(shop.facts["provider"]) as provider,
    ):
        stubs, cards = Stubs(services), vault_pb2_grpc.VaultServiceStub(vault)
        card = vault_pb2.TokenizeRequest(
            number=CANARY, security_code="123", expiration_year=2099, expiration_month=1
        )
        token = (await PATIENCE.asked(cards.Tokenize, card)).card_token
        requests = [await _wish(stubs, f"buyer-{number}", token) for number in range(UNITS)]
        await _one_key_is_one_answer(shop, stubs, requests[-1])
        for boundary, request in zip(BOUNDARIES, requests, strict=False):
            await _dies(shop, boundary, request, tmp_path / f"{request.user_id}.json")
        buyers = Buyers([stubs], cards, PATIENCE, 1)
        buyers.purchases = [Purchase(each, await _answer(stubs, each)) for each in requests]
        ledger = provider_pb2_grpc.ProviderServiceStub(provider)
        inspector = Inspector(stubs, ledger, Path(shop.facts["mails"]), PATIENCE)
        seen = await inspector.seen(buyers, [request.user_id for request in requests])
        assert [each for each in verdicts(UNITS, buyers, seen) if not each.holds] == []
        assert seen.stages == {"done": UNITS}
        assert max(seen.mails.values()) > 1, "one was sent, and nobody had written so"
        await asyncio.to_thread(_card_is_nowhere, shop, tmp_path, token)


async def _wish(stubs: Stubs, name: str, token: str) -> Any:
    add = cart_pb2.AddItemRequest(cart_id=name, product_id=PRODUCT, quantity=1, request_id="a")
    await PATIENCE.asked(stubs.carts.AddItem, add)
    return purchase(name, token)


async def _answer(stubs: Stubs, request: Any) -> Any:
    while True:
        answer = await PATIENCE.asked(stubs.checkout.PlaceOrder, request)
        if answer.state != checkout_pb2.CHECKOUT_STATE_PENDING:
            return answer


async def _one_key_is_one_answer(shop: OpenShop, stubs: Stubs, request: Any) -> None:
    answers = await asyncio.gather(*(_answer(stubs, request) for _ in range(50)))
    assert shop.kill("shop")
    assert answers == [await _answer(stubs, request)] * 50
    with pytest.raises(grpc.aio.AioRpcError, match="stands for another purchase"):
        await _answer(stubs, purchase(request.user_id, "another"))


async def _dies(shop: OpenShop, boundary: tuple[str, int], request: Any, ready: Path) -> None:
    """An orchestrator of its own begins the purchase; that of the shop will have to end it."""
    peers = [f"--peer={name}={shop.facts['shop']}" for name in SERVICES if name != "checkout"]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", shop_dying.__file__, *map(str, boundary)),
        order_id_of(request.user_id, request.idempotency_key),
        *("serve", "checkout", "--port=0", f"--ready-file={ready}", *peers),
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


def _card_is_nowhere(shop: OpenShop, directory: Path, token: str) -> None:
    """Not in the files of store, ledger, mails and log, and in nobody's metrics."""
    places = {str(file): file.read_bytes() for file in directory.rglob("*") if file.is_file()}
    for name, address in shop.facts["metrics"].items():
        with urlopen(f"http://{address}/metrics", timeout=10) as page:
            places[name] = page.read()
    assert b"Tokenize" in places["vault"]
    assert sum(token.encode() in data for data in places.values()) >= 3, "all is searched"
    for name, data in places.items():
        assert not [form for form in forms(CANARY) if form in data], name
