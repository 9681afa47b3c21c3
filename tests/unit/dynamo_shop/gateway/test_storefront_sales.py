"""The staff's page of daily sales."""

from pathlib import Path

import pytest
from shop.pages import Shopper, running_storefront


@pytest.mark.slow
async def test_only_staff_see_the_sales(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        sam, ann = await Shopper(web).register("sam", "staff"), await Shopper(web).register("ann")
        assert "90 days $0.00 0 orders" in (await sam.open("/staff/sales?currency=none")).text
        await ann.buy("mug", "2")
        await sam.reload_until("90 days $26.97 1 order")
        assert [bar["height"] for tag, bar in sam.page.tags if tag == "rect"] == ["100.0", "0.0"]
        (link,) = sam.page.find_links("/staff/orders?")
        assert "$26.97" in (await sam.open(link)).text
        for url in ("/staff/sales", "/api/admin/sales"):
            await ann.open(url, 403)
