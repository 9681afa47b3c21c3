"""Record what a release has stored just before and after each save of several sagas.

This runs the release's services in its own simulation, so it needs that release's `tests/support`
on the path: `python record_sagas.py FILE`.
"""

import gzip
import sys
from pathlib import Path
from typing import Any

from shop.bank import Bank
from shop.journeys import ADDRESS
from shop.scenario import ShopScenario, purchase
from shop.store import DOCUMENTS
from timing.virtual_loop import passing, run_virtually

from dynamo_client import MSGPACK
from dynamo_protos.shop import cart_pb2, order_pb2
from dynamo_shop.services.checkout.purchase import order_id_of

STORIES = {"good": "good", "declined": "declined", "asking": "asking", "cancel": "good"}
"""The card of each story."""


async def record_story(story: str) -> list[dict[str, Any]]:
    scenario, states = ShopScenario(1, 0.0, bank := Bank()), list[dict[str, Any]]()
    store = scenario.shop.store
    await scenario.open()
    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
    await scenario.ask("cart", "AddItem", add)

    def take_snapshot() -> None:
        rows = [
            [name, *key, value]
            for name, items in store.dump().items()
            if name not in DOCUMENTS
            for key, values in items.items()
            for value in values
        ]
        ledger = [
            [[*request[:3], list(request.amount), *request[4:]], *rest]
            for request, *rest in bank.entries
        ]
        state = {"story": story, "at_ms": scenario.shop.wall_ms(), "rows": rows, "ledger": ledger}
        states.append(state | {"mails": dict(scenario.mailbox.mails), "strong": [*store._strong]})

    sagas = store.strong("shop_saga")
    put = sagas.put

    async def put_and_record(id: str, value: Any, **options: Any) -> int:
        if states:
            take_snapshot()
        version: int = await put(id, value, **options)
        take_snapshot()
        return version

    sagas.put = put_and_record
    request = purchase("ann", STORIES[story])
    if story == "cancel":
        request.shipping_option = "standard"  # Only such an order waits before it is packed.
        request.address.MergeFrom(ADDRESS)
    await scenario.ask("checkout", "PlaceOrder", request)
    request.challenge_answer = "yes"
    await scenario.ask("checkout", "PlaceOrder", request)
    await passing(2)
    if story == "cancel":
        cancel = order_pb2.CancelOrderRequest(order_id=order_id_of("ann", "buy"))
        await scenario.ask("order", "Cancel", cancel)
        states.clear()  # The earlier states would ship.
        take_snapshot()
        await passing(2)
    return states


if __name__ == "__main__":
    recorded = [state for story in STORIES for state in run_virtually(record_story(story))]
    Path(sys.argv[1]).write_bytes(gzip.compress(MSGPACK.encode(recorded), mtime=0))
