"""`dynamo-shop demo` waits for a shop that is opening, and not for ever."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from dynamo_protos.shop import catalog_pb2
from dynamo_shop.demo import story
from dynamo_shop.demo.story import Story
from dynamo_shop.domain.errors import Precluded


class Opening:
    """Peers of a shop that is a step further at every look: how many products there are, or the
    status that gRPC has instead."""

    def __init__(self, *steps: int | grpc.StatusCode) -> None:
        self._steps = list(steps)

    def stub(self, name: str, kind: Any) -> "Opening":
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


async def first_scene(shop: Any, said: list[str]) -> Sequence[Any]:
    scene = await anext(Story(shop, Path("mails"), said.append).told())
    return scene.facts


async def test_it_waits_for_a_shop_that_is_opening() -> None:
    said: list[str] = []
    assert len(await first_scene(Opening(grpc.StatusCode.UNAVAILABLE, 0, 3), said)) == 3
    (told,) = said
    assert told.startswith("no shop answers at 127.0.0.1:7900; `dynamo-shop up` opens one; waiting")


@pytest.mark.parametrize(
    ("step", "told", "waits"),
    [
        (grpc.StatusCode.UNAVAILABLE, "no shop answers at", 1),
        (grpc.StatusCode.UNIMPLEMENTED, "no shop answers at", 0),
        (1, "no two products", 1),
    ],
)
async def test_it_says_what_is_missing_in_the_end(
    step: int | grpc.StatusCode, told: str, waits: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(story, "OPENING_MS", 150)
    said: list[str] = []
    with pytest.raises(Precluded, match=told):
        await first_scene(Opening(step), said)
    assert len(said) == waits
