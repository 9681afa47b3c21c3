"""Sagas that a release stored finish correctly from every stage; see record_sagas.py."""

import gzip
from pathlib import Path
from typing import Any

import pytest
from shop.bank import Bank
from shop.journeys import ADDRESS
from shop.scenario import STOCK, ShopScenario, purchase
from shop.simulation import EPOCH_MS
from timing.virtual_loop import passing, run_virtually

from dynamo_client import MSGPACK
from dynamo_protos.shop import cart_pb2, checkout_pb2, order_pb2
from dynamo_shop.domain.money import Money
from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.services.checkout.purchase import order_id_of
from dynamo_shop.services.checkout.saga import Stage
from dynamo_shop.tools.simulated.provider.logic import Entry, Request

ID = order_id_of("ann", "buy")
EVENTUAL_TABLES = ("shop_alarm", "shop_order_of_user", "shop_product")
"""In the first recording, which does not list its strong tables."""
ENDINGS = {"good": "done", "asking": "done", "declined": "failed"}


def read_states(release: Path) -> list[dict[str, Any]]:
    return list(MSGPACK.decode(gzip.decompress((release / "sagas.msgpack.gz").read_bytes())))


def read_log(state: dict[str, Any]) -> Any:
    return next(value[6] for name, _, _, value in state["rows"] if name == "shop_saga")


async def upgrade(state: dict[str, Any], down_s: float) -> ShopScenario:
    scenario = ShopScenario(1, 0.0, bank := Bank())
    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
    await scenario.ask("cart", "AddItem", add)
    scenario.front.kill()
    scenario.stock, scenario.mailbox.mails, store = STOCK, state["mails"], scenario.shop.store
    for name, key, sort_key, value in state["rows"]:
        is_strong = name in state["strong"] if "strong" in state else name not in EVENTUAL_TABLES
        table = store.strong(name) if is_strong else store.table(name)
        await table.put(key, value, sort_key=sort_key)
    for (key, id, kind, amount, *card), *outcome in state["ledger"]:
        bank.entries.append(Entry(Request(key, id, kind, Money(*amount), *card), *outcome))
    await passing((state["at_ms"] - EPOCH_MS) / 1000 + down_s)
    scenario.front = scenario.shop.start()
    return scenario


async def finish(state: dict[str, Any], down_s: float) -> None:
    scenario, story = await upgrade(state, down_s), state["story"]
    await passing(15)
    request = purchase("ann", story if story in ENDINGS else "good")
    request.challenge_answer = "yes"
    if story == "cancel" and "strong" in state:
        request.shipping_option = "standard"
        request.address.MergeFrom(ADDRESS)
    answer = await scenario.ask("checkout", "PlaceOrder", request)
    scenario.answers["ann"] = {answer.SerializeToString()}
    await passing(15 if story == "cancel" else 2)  # a retried step waits for a jittered backoff
    ending, (stage, entries, *_) = ENDINGS.get(story, "cancelled"), read_log(state)
    if ending == "cancelled":
        scenario.cancel_attempts.add(ID)
    saga = await scenario.ask("checkout", "GetSaga", checkout_pb2.GetSagaRequest(order_id=ID))
    may_time_out = down_s > 60 and stage == "buying" and entries[-1][0] != "take"
    assert saga.stage == ending or (may_time_out and answer.reason == "TIMED_OUT")
    scenario.check(has_released_orders="strong" not in state)


def test_the_recording_has_every_stage(release: Path) -> None:
    assert {read_log(state)[0] for state in read_states(release)} == {each.value for each in Stage}


@pytest.mark.slow
@pytest.mark.parametrize("down_s", [1, pytest.param(120, marks=pytest.mark.long)])
def test_released_sagas_finish_from_every_save(release: Path, down_s: float) -> None:
    for state in read_states(release):
        run_virtually(finish(state, down_s))


def test_a_released_order_has_a_history_and_can_be_returned(release: Path) -> None:
    async def run() -> None:
        state = [each for each in read_states(release) if each["story"] == "good"][-1]
        scenario = await upgrade(state, 1)
        order = await scenario.ask("order", "GetOrder", order_pb2.GetOrderRequest(order_id=ID))
        assert [event.kind[6:] for event in order.history] == ["confirmed", "paid", "shipped"]
        value = next(value for name, _, _, value in state["rows"] if name == "shop_order")
        stored = order_pb2.Order.FromString(value[1])
        if not stored.history:
            order.ClearField("history")
        stored.number = derive_order_number(ID)
        assert order == stored
        request = order_pb2.RequestReturnRequest(order_id=ID, request_id="all")
        await scenario.ask("order", "RequestReturn", request)
        complete = order_pb2.CompleteReturnRequest(order_id=ID, return_id="all")
        await scenario.ask("order", "CompleteReturn", complete)
        assert not scenario.payments.captured()
        scenario.check(has_released_orders=True)

    run_virtually(run())
