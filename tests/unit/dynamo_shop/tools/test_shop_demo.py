"""`dynamo-shop demo` waits a bounded time for a starting shop, and pays in a currency on sale."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from dynamo_protos.shop import catalog_pb2, currency_pb2
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.tools.demo import story
from dynamo_shop.tools.demo.customer import Customer
from dynamo_shop.tools.demo.story import DemoScript


class StartingShop:
    """Fake peers. Each call returns the next scripted product count or gRPC error."""

    def __init__(self, *steps: int | grpc.StatusCode) -> None:
        self._steps = list(steps)

    def stub(self, name: str, kind: Any) -> StartingShop:
        return self

    def __getattr__(self, name: str) -> Any:
        return self._featured

    def address(self, name: str) -> str:
        return "127.0.0.1:7900"

    async def _featured(self, request: Any, timeout: float) -> catalog_pb2.ListFeaturedResponse:
        step = self._steps.pop(0) if len(self._steps) > 1 else self._steps[0]
        if isinstance(step, grpc.StatusCode):
            nothing = grpc.aio.Metadata()
            raise grpc.aio.AioRpcError(step, nothing, nothing, details="connection refused")
        products = [catalog_pb2.Product(product_id=str(number)) for number in range(step)]
        return catalog_pb2.ListFeaturedResponse(products=products)


async def first_scene(shop: Any, messages: list[str]) -> Sequence[Any]:
    scene = await anext(DemoScript(shop, Path("mails"), messages.append).run())
    return scene.facts


async def test_demo_waits_for_startup() -> None:
    messages: list[str] = []
    assert len(await first_scene(StartingShop(grpc.StatusCode.UNAVAILABLE, 0, 3), messages)) == 3
    (message,) = messages
    assert message.startswith(
        "no shop answers at 127.0.0.1:7900; start one with `dynamo-shop up`; wait"
    )


@pytest.mark.parametrize(
    ("step", "message", "waits"),
    [
        (grpc.StatusCode.UNAVAILABLE, "no shop answers at", 1),
        (grpc.StatusCode.UNIMPLEMENTED, "no shop answers at", 0),
        (1, "at least two featured products", 1),
    ],
)
async def test_demo_reports_why_it_gave_up(
    step: int | grpc.StatusCode, message: str, waits: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(story, "STARTUP_TIMEOUT_MS", 150)
    messages: list[str] = []
    with pytest.raises(FailedPrecondition, match=message):
        await first_scene(StartingShop(step), messages)
    assert len(messages) == waits


class SellingShop:
    """Fake peers that list currencies, and answer a quote with its request."""

    def __init__(self, *codes: str) -> None:
        listed = currency_pb2.ListCurrenciesResponse(currency_codes=codes, shop_currency_code="USD")
        self.ListCurrencies = lambda request, timeout: asyncio.sleep(0, listed)
        self.CreateQuote = lambda request, timeout: asyncio.sleep(0, request)

    def stub(self, name: str, kind: Any) -> SellingShop:
        return self


@pytest.mark.parametrize(("on_sale", "chosen"), [(["EUR", "USD"], "EUR"), (["USD"], "USD")])
async def test_the_customer_pays_in_a_currency_on_sale(on_sale: list[str], chosen: str) -> None:
    assert (await Customer(SellingShop(*on_sale)).quote()).currency_code == chosen
