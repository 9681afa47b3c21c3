"""The gateway passes the cart service's verdict on a silent quorum to other services by gRPC."""

import asyncio
from pathlib import Path

import pytest
from shop.gateway import running_gateway

from dynamo_shop.store.silence import SilenceDetector

pytestmark = pytest.mark.slow


async def test_waiting_call_is_repeated_with_the_verdict(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_waiting, silence = asyncio.Event(), SilenceDetector()

    async def check(self: SilenceDetector) -> bool:
        return is_waiting.is_set()

    async def wait_for_quorum(key: object, **options: object) -> None:
        if silence.applies:
            raise silence.build_error()
        is_waiting.set()
        await asyncio.Event().wait()

    async with running_gateway(tmp_path) as web:
        ann = await web.sign_up("ann")
        monkeypatch.setattr(SilenceDetector, "check", check)
        monkeypatch.setattr(web.shop.session_table, "get", wait_for_quorum)
        response = await ann.delete("/api/cart/items/mug")
        assert response.status_code == 503
        assert "QUORUM_NOT_REACHED" in response.text
        monkeypatch.undo()
        await ann.ok("DELETE", "/api/cart/items/mug")
