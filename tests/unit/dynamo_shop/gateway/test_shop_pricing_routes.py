"""The REST routes of pricing, shipping and fraud. test_shop_gateway_policies.py checks roles."""

import json
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from shop.gateway import ADDRESS, running_gateway

from dynamo_shop.domain.crypto.webhooks import sign_webhook
from dynamo_shop.runtime.service import wall_ms
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.services.shipping.carriers import CarrierSettings

pytestmark = pytest.mark.slow

SECRET = "a secret of some length"


async def test_staff_tables_change_a_quote(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug", "100")
        sam, ann = await web.sign_up("sam", "staff"), await web.sign_up("ann", "member")
        promotion = {"kind": "percentage", "percent": "10"}
        await sam.ok("PUT", "/api/admin/promotions/spring", **promotion)
        await sam.ok("PUT", "/api/admin/tax", rates=[{"country": "FR", "percent": "20"}])
        bad = await sam.put("/api/admin/promotions/spring", json=promotion | {"percent": "200"})
        assert (bad.status_code, bad.json()["error"]["fields"][0]["field"]) == (422, "percent")
        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
        terms = {"address": ADDRESS, "currency_code": "USD"}
        quote = await ann.ok("POST", "/api/checkout/quote", **terms)
        assert quote["total"]["amount"] == "116.99"
        assert (await ann.ok("GET", "/api/products/mug/price"))["amount"] == "100.00"
        for client, offered in ((ann, True), (sam, False)):
            listed = await client.ok("POST", "/api/shipping/options", address={"country": "US"})
            assert ("member" in [each["option"] for each in listed["options"]]) == offered
        for table in ("tax", "shipping/rates", "fraud/rules", "fraud/models"):
            stored = await sam.ok("GET", f"/api/admin/{table}")
            assert await sam.ok("PUT", f"/api/admin/{table}", **stored) == stored


async def test_staff_decide_a_review(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        sam = await web.sign_up("sam", "staff")
        rule = {"rule_id": "r", "points": 75, "conditions": [{"feature": "amount_usd", "below": 9}]}
        await sam.ok("PUT", "/api/admin/fraud/rules", rules=[rule])
        await web.call("fraud.Evaluate", order_id="o", user_id="u", total={"currency_code": "USD"})
        (case,) = (await sam.ok("GET", "/api/admin/fraud/reviews"))["assessments"]
        assert (case["action"], case["reasons"][0]["rule_id"]) == ("review", "r")
        decided = await sam.ok("POST", "/api/admin/fraud/reviews/o", approve=True)
        assert (decided["action"], decided["decided_by"]) == ("approve", sam.user_id)


async def test_carrier_webhook(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make = partial(SERVICES["shipping"].make, settings=CarrierSettings(secret=SECRET))  # type: ignore[call-arg]
    monkeypatch.setitem(SERVICES, "shipping", replace(SERVICES["shipping"], make=make))
    async with running_gateway(tmp_path) as web:
        lines, carrier = [{"product_id": "mug", "quantity": 1}], web.guest()
        id = (await web.call("shipping.CreateShipment", shipment_id="o", lines=lines)).tracking_id
        body = json.dumps({"tracking_id": id, "state": "delivered"}, indent=1).encode()
        for secret, status, state in (("wrong", 401, "created"), (SECRET, 200, "delivered")):
            headers = sign_webhook(secret.encode(), "1", wall_ms(), body)
            headers["content-type"] = "application/json"
            response = await carrier.post("/api/webhooks/carrier", content=body, headers=headers)
            tracked = await carrier.ok("GET", f"/api/shipments/{id}")
            assert (response.status_code, tracked["state"]) == (status, state)
            assert not tracked.keys() & {"shipment_id", "lines"}
