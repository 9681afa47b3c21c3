"""Record what release 3d7d69b has stored just before and after each save of several sagas.

This runs that release's services in its own simulation, so it uses that release's names:

    PYTHONPATH=$R:$R/client:$R/services:$R/protos:$R/tests/worlds python record_sagas.py FILE
"""

import gzip
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from dynamo_client import MSGPACK
from dynamo_protos.shop import cart_pb2, order_pb2, payment_pb2

STORIES = {
    "good": "good",
    "declined": "declined",
    "asking": "asking",
    "cancel": "good",
    "void": "good",
}
"""The card of each story."""


async def record_story(story: str) -> list[dict[str, Any]]:
    towns, bank = import_module("shop_town"), import_module("shop_bank").Bank()
    town, states = towns.Town(1, 0.0, bank), list[dict[str, Any]]()
    store = town.shop.store
    await town.open()
    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
    await town.ask("cart", "AddItem", add)

    def take_snapshot() -> None:
        others = ("shop_alarm", "shop_order_of_user", "shop_product")
        tables = {name: table.told() for name, table in store._strong.items()}
        tables |= {name: store.table(name).told() for name in others}
        rows = [[name, *key, value] for name in tables for key, (value,) in tables[name].items()]
        ledger = [
            [[*request[:3], list(request.amount), *request[4:]], *rest]
            for request, *rest in bank.entries
        ]
        state = {"story": story, "at_ms": town.shop.wall_ms(), "rows": rows, "ledger": ledger}
        states.append(state | {"mails": dict(town.mailbox.mails)})

    sagas = store.strong("shop_saga")
    put = sagas.put

    async def put_and_record(id: str, value: Any, **options: Any) -> int:
        if states:
            take_snapshot()
        version: int = await put(id, value, **options)
        is_capturing = value[6][1][-1][0] == "capture"
        if is_capturing and story == "cancel":
            cancel = order_pb2.AdvanceRequest(order_id=id, state=order_pb2.ORDER_STATE_CANCELLED)
            await town.ask("order", "Advance", cancel)
        elif is_capturing and story == "void":
            await town.ask(
                "payment", "Void", payment_pb2.VoidRequest(payment_id=id, request_id="v")
            )
        if is_capturing and story in ("cancel", "void"):
            states.clear()  # the earlier states are those of `good`
        take_snapshot()
        return version

    sagas.put = put_and_record
    request = towns.purchase("ann", STORIES[story])
    await town.ask("checkout", "PlaceOrder", request)
    request.challenge_answer = "yes"
    await town.ask("checkout", "PlaceOrder", request)
    await import_module("virtual_loop").passing(2)
    return states


if __name__ == "__main__":
    run = import_module("virtual_loop").run_virtually
    recorded = [state for story in STORIES for state in run(record_story(story))]
    Path(sys.argv[1]).write_bytes(gzip.compress(MSGPACK.encode(recorded), mtime=0))
