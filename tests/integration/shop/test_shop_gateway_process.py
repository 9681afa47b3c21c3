"""The gateway of `dynamo-shop up`, with a real store."""

import asyncio
from pathlib import Path
from typing import Any

import httpx
import pytest
from timing.polling import eventually
from typer.testing import CliRunner, Result

from dynamo_bench.shop.process import ShopProcess
from dynamo_shop.cli.commands import app

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]

ANN = {"email": "ann@example.com", "password": "correct horse battery"}
CARD = {"number": "4242424242424242", "security_code": "123", "expiration_year": 39}
ADDRESS = {"street_address": "1 Rue Haute", "city": "Paris", "country": "France"}


async def test_accounts_and_tokens_survive_a_restart(tmp_path: Path) -> None:
    async def send(method: str, path: str, **body: Any) -> Any:
        response = await http.request(method, shop.facts["gateway"] + path, json=body or None)
        assert response.status_code == 200, response.text
        return response.json()

    async def log_in(**credentials: str) -> None:
        tokens = await send("POST", "/api/auth/login", **credentials)
        http.headers["authorization"] = f"Bearer {tokens['access_token']}"

    async def is_serving() -> bool:
        try:
            return (await http.get(shop.facts["gateway"] + "/api/me")).status_code < 500
        except httpx.TransportError:
            return False

    async def run_roles(*names: str) -> Result:
        words = ["roles", ANN["email"], *names, "--address", shop.facts["shop"]]
        return await asyncio.to_thread(CliRunner().invoke, app, words)

    async def has_shop_reconnected() -> bool:
        """The process that survived reaches the vault only after its reconnect backoff."""
        return (await run_roles()).exit_code == 0

    async with (
        httpx.AsyncClient(timeout=60, trust_env=False) as http,
        ShopProcess("--apart", "user", directory=tmp_path) as shop,
    ):
        await send("POST", "/api/auth/register", **ANN)
        await log_in(**ANN)
        await send("PUT", "/api/me/addresses/home", address=ADDRESS)
        await send("POST", "/api/me/cards", **CARD, expiration_month=1)
        await send("PUT", "/api/wishlist/items/OLJCESPC7Z")
        http.headers["idempotency-key"] = "click"
        checkout = await send("POST", "/api/checkout/one-click", product_id="OLJCESPC7Z")
        assert checkout["state"] == "confirmed"
        assert CARD["number"] not in shop.log_tail()

        for name in ("gateway", "user", "vault"):
            assert shop.kill(name)
        await eventually(is_serving)
        assert (await send("GET", "/api/me"))["cards"][0]["last_four"] == "4242"
        assert await send("GET", "/api/wishlist") == {"product_ids": ["OLJCESPC7Z"]}
        await eventually(has_shop_reconnected)
        result = await run_roles("seller")
        assert result.stdout == "customer seller\n", result.exception
        await send("POST", "/api/me/erase", password=ANN["password"])

        password = await asyncio.to_thread(Path(shop.facts["staff_password_file"]).read_text)
        await log_in(email=shop.facts["staff_email"], password=password.strip())
        order = await send("GET", f"/api/orders/{checkout['order_id']}")
        assert order["total"] == checkout["order"]["total"]
