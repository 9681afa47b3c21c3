"""The REST routes of the catalog, search, reviews and media."""

import base64
import hashlib
from pathlib import Path
from random import Random

import pytest
from shop.catalog import background_work
from shop.gateway import running_gateway
from timing.polling import eventually

pytestmark = pytest.mark.slow


async def test_a_variant_is_created_found_bought_and_reviewed(tmp_path: Path) -> None:
    async def is_found() -> bool:
        query = "query=shrit&attributes=size:L&max_price=12+USD&sort=price_ascending"
        hits = (await ann.get(f"/api/search?{query}")).json().get("hits", [])
        return [hit["product"]["product_id"] for hit in hits] == ["shirt-L"]

    async with running_gateway(tmp_path) as web, background_work(web.shop, "search"):
        ann, staff = await web.sign_up("ann"), await web.sign_up("sam", "staff")
        for size in "SL":
            price = {"currency_code": "USD", "amount": "12"}
            product = {"product_id": f"shirt-{size}", "name": "Shirt", "price": price}
            product |= {"group_id": "shirt", "attributes": {"size": size}}
            await staff.ok("POST", "/api/admin/products", product=product)
        await web.call("inventory.Adjust", product_id="shirt-L", difference=1, request_id="new")
        assert len((await ann.ok("GET", "/api/variants/shirt"))["products"]) == 2
        await eventually(is_found)
        suggested = await ann.ok("GET", "/api/search/suggestions?prefix=sh")
        assert suggested["suggestions"] == ["shirt"]
        await ann.buy("shirt-L")

        path = "products/shirt-L/review"
        refused = await ann.put(f"/api/{path}", json={"stars": 9})
        assert refused.json()["error"]["fields"][0]["field"] == "stars"
        assert (await ann.ok("PUT", f"/api/{path}", stars=4, text="Fits"))["verified_purchase"]
        public = await web.guest().get(f"/api/{path}s")
        assert public.json()["rating"]["average"] == 4
        assert ann.user_id not in public.text
        await staff.ok("PATCH", f"/api/admin/{path}s/{ann.user_id}", hidden=True)
        assert (await ann.ok("GET", f"/api/{path}s"))["reviews"] == []
        assert len((await staff.ok("GET", f"/api/admin/{path}s"))["reviews"]) == 1


async def test_media_is_served_with_validators_and_ranges(tmp_path: Path) -> None:
    data = b"\xff\xd8\xff" + Random(1).randbytes(600_000).replace(b"\xff", b"\0")
    async with running_gateway(tmp_path) as web:
        staff, guest = await web.sign_up("sam", "staff"), web.guest()
        script = await staff.post("/api/admin/media", json={"data": "PHN2Zy8+"})
        assert script.status_code == 422
        media = await staff.ok("POST", "/api/admin/media", data=base64.b64encode(data).decode())
        assert media["media_id"] == hashlib.sha256(data).hexdigest()
        path = f"/media/{media['media_id']}"
        whole = await guest.get(path)
        assert (whole.content, whole.headers["content-type"]) == (data, "image/jpeg")
        assert (await guest.head(path)).headers["content-length"] == "600003"
        etag = whole.headers["etag"]
        for headers, status, content in [
            ({"if-none-match": f'"x", W/{etag}'}, 304, b""),
            ({"range": "bytes=262140-530000"}, 206, data[262_140:530_001]),
            ({"range": "bytes=600000-999999", "if-range": etag}, 206, data[600_000:]),
            ({"range": "bytes=-5"}, 206, data[-5:]),
            ({"range": "bytes=0-0", "if-range": '"old"'}, 200, data),
            ({"range": "bytes=0-1,5-6"}, 200, data),
            ({"range": "bytes=9-1"}, 200, data),
        ]:
            response = await guest.get(path, headers=headers)
            assert (response.status_code, response.content) == (status, content), headers
        for asked, status, answer in [("7-", 206, "7-600002"), ("600003-", 416, "*")]:
            response = await guest.get(path, headers={"range": f"bytes={asked}"})
            assert response.status_code == status
            assert response.headers["content-range"] == f"bytes {answer}/600003"
        assert (await guest.get(f"/media/{'0' * 64}")).status_code == 404
