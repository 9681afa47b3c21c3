"""The marketplace, stock and notifications through the REST API."""

from pathlib import Path

import pytest
from shop.gateway import running_gateway

pytestmark = pytest.mark.slow


async def test_offer_is_bought_through_checkout_and_only_its_seller_controls_it(
    tmp_path: Path,
) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        sam, tom = await web.sign_up("sam", "seller"), await web.sign_up("tom", "seller")
        ann, price = await web.sign_up("ann"), {"currency_code": "USD", "amount": "7.00"}
        assert (await ann.put("/api/seller", json={"name": "Ann"})).status_code == 403
        greedy = await sam.put("/api/seller", json={"name": "Sam", "commission_bp": 0})
        assert greedy.status_code == 422
        await sam.ok("PUT", "/api/seller", name="Sam")
        await tom.ok("PUT", "/api/seller", name="Tom")
        await sam.ok("PUT", "/api/seller/offers/mug", price=price)
        await sam.ok("POST", "/api/seller/offers/mug/adjustments", difference=2)

        await tom.ok("DELETE", "/api/seller/offers/mug")
        drain = await tom.post("/api/seller/offers/mug/adjustments", json={"difference": -2})
        assert drain.status_code == 404
        assert not (await tom.ok("GET", "/api/seller/offers"))["offers"]
        assert (await tom.get(f"/api/admin/sellers/{sam.user_id}/ledger")).status_code == 403

        buy_box = (await web.guest().ok("GET", "/api/products/mug/offers"))["buy_box_id"]
        order = await ann.ok("GET", f"/api/orders/{await ann.buy(buy_box)}")
        assert order["lines"][0]["price"] == price
        (offer,) = (await sam.ok("GET", "/api/seller/offers"))["offers"]
        assert (offer["offer_id"], offer["available"]) == (buy_box, 1)
        preferences = await ann.ok("GET", "/api/me/notification-preferences")
        assert preferences["mail"], "an account gets mail by default"


async def test_staff_move_stock_only_to_known_warehouses(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        staff, path = await web.sign_up("sue", "staff"), "/api/admin/stock/mug/transfers"
        move = {"from_warehouse_id": "default", "to_warehouse_id": "ohio", "quantity": 30}
        assert (await staff.post(path, json=move)).status_code == 422
        await staff.ok("PUT", "/api/admin/warehouses/ohio", latitude=40, longitude=-83)
        for _ in range(2):
            await staff.ok("POST", path, "once", **move)  # type: ignore[arg-type]
        (stock,) = (await staff.ok("GET", "/api/admin/stock"))["stocks"]
        assert stock["warehouses"] == {"default": 70, "ohio": 30}
        typo = await staff.post("/api/admin/stock/mgu/adjustments", json={"difference": 5})
        assert typo.status_code == 404
