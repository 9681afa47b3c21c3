"""docs/examples/fastapi, served by FastAPI on a cluster."""

import json
import runpy
from pathlib import Path
from urllib.parse import quote
from uuid import UUID

import httpx
import pytest

from dynamo_node import LocalCluster

EXAMPLE = Path(__file__).parents[4] / "docs/examples/fastapi/app.py"
ADDRESS = f"/orders/{UUID(int=1)}"
ORDER = {"customer": "ann", "total": "19.90"}


@pytest.mark.slow
async def test_orders_are_replaced_only_at_their_current_version(monkeypatch):
    app = runpy.run_path(str(EXAMPLE))["app"]
    browser = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app")
    async with LocalCluster() as cluster, browser:
        monkeypatch.setenv("DYNAMO_URL", f"dynamo://{cluster.seeds}?timeout_ms=20000")
        async with app.router.lifespan_context(app):
            assert (await browser.get(ADDRESS)).status_code == 404
            assert (await browser.put(ADDRESS, json={**ORDER, "total": "-1"})).status_code == 422
            created = await browser.put(ADDRESS, json=ORDER)
            await cluster.stop("n2")
            found = await browser.get(ADDRESS)
            assert (found.json(), found.headers["ETag"]) == (ORDER, created.headers["ETag"])
            current = {"If-Match": found.headers["ETag"]}
            statuses = [
                (await browser.put(ADDRESS, json=ORDER, headers=headers)).status_code
                for headers in ({}, current, current, {"If-Match": f'"{"9" * 19}"'})
            ]
            assert statuses == [412, 200, 412, 400]


@pytest.mark.slow
async def test_unusual_input_is_stored_or_refused(monkeypatch):
    app = runpy.run_path(str(EXAMPLE))["app"]
    browser = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app")
    async with LocalCluster(1) as cluster, browser:
        monkeypatch.setenv("DYNAMO_URL", f"dynamo://{cluster.seeds}?timeout_ms=20000")
        async with app.router.lifespan_context(app):
            customers = {"": 200, "Zoë 山田": 200, "x" * 5000: 422, "\ud800": 422}
            for number, (text, status) in enumerate(customers.items()):
                address, body = (
                    f"/orders/{UUID(int=number)}",
                    json.dumps(ORDER | {"customer": text}),
                )
                headers = {"Content-Type": "application/json"}
                written = await browser.put(address, content=body, headers=headers)
                assert written.status_code == status
                if status == 200:
                    assert (await browser.get(address)).json()["customer"] == text
                raw = text.encode(errors="surrogatepass")
                assert (await browser.get(f"/orders/{quote(raw)}")).status_code in (404, 422)
                replaced = await browser.put(address, json=ORDER, headers={"If-Match": raw})
                assert replaced.status_code == 422
