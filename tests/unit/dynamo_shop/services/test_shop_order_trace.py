"""One trace follows an order from the gateway to its last consumer."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from shop.catalog import background_work
from shop.gateway import ADDRESS, CARD, running_gateway

from dynamo_shop.runtime import tracing

EXPECTED = {
    "POST /api/checkout",
    "shop.v1.CheckoutService/PlaceOrder",
    "checkout saga",
    "shop.v1.InventoryService/Reserve",
    "shop.v1.FraudService/Evaluate",
    "shop.v1.ProviderService/Authorize",
    "shop.v1.ProviderService/Capture",
    "orders.fulfilment payment.captured",
    "shop.v1.WarehouseService/CreateJob",
    "shop.v1.ShippingService/CreateShipment",
    "shop.v1.EmailService/SendOrderConfirmation",
    "orders.analytics batch",
}


class Exporter(InMemorySpanExporter):
    def __init__(self) -> None:
        super().__init__()
        self.changed = asyncio.Event()

    def export(self, spans):
        self.changed.set()
        return super().export(spans)


@pytest.mark.slow
async def test_each_order_has_one_trace_without_personal_data(tmp_path: Path):
    exporter, provider = Exporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))

    def find_missing() -> list[set[str]]:
        spans = exporter.get_finished_spans()
        traces = [each.context.trace_id for each in spans if each.name == "POST /api/checkout"]
        assert len(set(traces)) == 2
        return [
            EXPECTED - {each.name for each in spans if each.context.trace_id == trace}
            for trace in traces
        ]

    with tracing.use_provider(provider):
        async with running_gateway(tmp_path) as web, background_work(web.shop, "analytics"):
            web.shop.flags.apply({"warehouse.cancel_window_s": 0})
            await web.stock("mug")
            ann, bob = await web.sign_up("annabel"), await web.sign_up("roberto")
            orders = await asyncio.gather(ann.buy("mug"), bob.buy("mug"))
            assert (await bob.get(f"/api/orders/{orders[0]}")).status_code == 404
            with suppress(TimeoutError):
                async with asyncio.timeout(30):
                    while any(find_missing()):
                        exporter.changed.clear()
                        await exporter.changed.wait()
    assert find_missing() == [set(), set()]
    text = "".join(each.to_json() for each in exporter.get_finished_spans())
    personal = ("annabel", ann.user_id, ADDRESS["street_address"], CARD["number"], "4242" * 4)
    assert [each for each in (*personal, *orders) if each in text] == []
