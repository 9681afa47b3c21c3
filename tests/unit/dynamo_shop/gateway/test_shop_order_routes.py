"""Cancellation, returns and saga administration over REST."""

from pathlib import Path
from typing import Any

import pytest
from shop.gateway import Client, running_gateway
from timing.polling import pause


async def wait_for(client: Client, path: str, **wanted: str) -> Any:
    while (found := await client.ok("GET", path)) | wanted != found:
        await pause()
    return found


@pytest.mark.slow
async def test_customer_cancels_and_returns_and_staff_complete(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        web.shop.flags.apply({"warehouse.cancel_window_s": 0})
        await web.stock("mug")
        ann, bob, sam = [await web.sign_up(*who) for who in (["ann"], ["bob"], ["sam", "staff"])]
        id = await ann.buy("mug")
        await wait_for(ann, f"/api/orders/{id}", fulfilment_state="shipped")
        assert (await ann.post(f"/api/orders/{id}/cancel")).status_code == 409
        assert (await bob.post(f"/api/orders/{id}/returns", json={})).status_code == 404
        none = {"lines": [{"product_id": "mug", "quantity": 0}]}
        assert (await ann.post(f"/api/orders/{id}/returns", json=none)).status_code == 422
        (wanted,) = (await ann.ok("POST", f"/api/orders/{id}/returns", reason="Too big"))["returns"]
        complete = f"/api/admin/orders/{id}/returns/{wanted['return_id']}/complete"
        assert (await ann.post(complete)).status_code == 403
        order = await sam.ok("POST", complete)
        assert (order["payment_state"], wanted["refund"]) == ("refunded", order["total"])

        web.shop.flags.apply({"warehouse.manual_picking": True})
        id = await ann.buy("mug", "second")
        assert (await bob.post(f"/api/orders/{id}/cancel")).status_code == 404
        await sam.ok("POST", f"/api/admin/sagas/{id}/park", note="checking")
        assert (await ann.ok("POST", f"/api/orders/{id}/cancel"))["state"] == "cancelled"
        assert [
            each["order_id"] for each in (await sam.ok("GET", "/api/admin/sagas"))["sagas"]
        ] == [id]
        await sam.ok("POST", f"/api/admin/sagas/{id}/retry")
        await wait_for(sam, f"/api/admin/sagas/{id}", stage="cancelled")
        assert (await sam.ok("GET", "/api/admin/dead-letters"))["messages"] == []
        assert await sam.ok("POST", "/api/admin/dead-letters/redrive", queue="q") == {"moved": 0}
