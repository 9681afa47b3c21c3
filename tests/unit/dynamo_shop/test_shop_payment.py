"""Payments over gRPC, with the vault and the provider beside them, and with neither: what crashes
leave, and how often the store is asked."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from payment_town import Town, euros, intent, state_of
from shop_store import Fault, MemoryStore
from shop_world import running_shop
from virtual_loop import passing, run_virtually

from dynamo_protos.shop import (
    payment_pb2,
)
from dynamo_shop.domain.errors import PeerFailed, Unsettled
from dynamo_shop.domain.money import Money
from dynamo_shop.payment import streams
from dynamo_shop.payment.events import NO_MONEY, Event, Intent, Phase, Step
from dynamo_shop.payment.logic import ALL, LOOK_AFTER_MS, Payment, Request, State
from dynamo_shop.payment.processor import Payments
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.simulated.provider.ledger import Ledger
from dynamo_shop.simulated.provider.servicer import Behaviour, provider_service
from dynamo_shop.vault.encryption import KEY_BYTES
from dynamo_shop.vault.servicer import vault_service


async def refused(call: Any) -> tuple[str, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code().name, caught.value.details() or ""


@pytest_asyncio.fixture
async def town(tmp_path: Path) -> AsyncIterator[Town]:
    with Ledger(tmp_path / "ledger") as ledger:
        more = [
            vault_service(bytes(KEY_BYTES)),
            provider_service(ledger, Behaviour(), Random(1), True),
        ]
        async with running_shop(names=["payment"], more=more) as shop:
            yield Town(shop.server, shop.channel, ledger)


async def test_a_payment_from_the_card_to_the_refund(town: Town) -> None:
    payment = await town.created()
    assert (state_of(payment), payment.order_id, payment.amount) == ("CREATED", "order", euros(10))
    assert await town.asked("Authorize") == "AUTHORIZED"
    assert await town.asked("Capture", amount=euros(4)) == "PARTIALLY_CAPTURED"
    assert await town.asked("Capture", request_id="rest") == "CAPTURED"
    for _ in range(2):
        assert await town.asked("Refund", amount=euros(1)) == "PARTIALLY_REFUNDED"
    payment = await town.payments.GetPayment(payment_pb2.GetPaymentRequest(payment_id="p"))
    assert (payment.captured, payment.refunded) == (euros(10), euros(1))
    assert (await town.kinds())[:4] == [
        "CREATED",
        "AUTHORIZE_REQUESTED",
        "AUTHORIZE_SUCCEEDED",
        "CAPTURE_REQUESTED",
    ]
    assert [kind for kind, _ in await town.moved()] == ["authorize", "capture", "capture", "refund"]


async def test_a_card_without_money_is_an_answer(town: Town) -> None:
    await town.created("poor")
    request = payment_pb2.AuthorizeRequest(payment_id="p", request_id="r")
    for _ in range(2):
        payment = await town.payments.Authorize(request)
        assert (state_of(payment), payment.decline_reason) == ("DECLINED", "INSUFFICIENT_FUNDS")


@pytest.mark.parametrize(("answer", "state"), [("yes", "AUTHORIZED"), ("no!", "DECLINED")])
async def test_a_card_whose_holder_is_asked(town: Town, answer: str, state: str) -> None:
    await town.created("challenged")
    request = payment_pb2.AuthorizeRequest(payment_id="p", request_id="r")
    payment = await town.payments.Authorize(request)
    assert state_of(payment) == "REQUIRES_ACTION"
    assert "10 EUR" in payment.challenge
    assert await town.asked("ConfirmAction", answer=answer) == state


async def test_what_was_voided_first_cannot_be_created_or_authorized(town: Town) -> None:
    assert await town.asked("Void") == "VOIDED"
    code, said = await refused(town.created())
    assert (code, said) == ("FAILED_PRECONDITION", "nobody can create a payment that is VOIDED")
    assert (await refused(town.asked("Authorize")))[0] == "FAILED_PRECONDITION"
    assert await town.moved() == []


async def test_the_same_intent_is_the_same_payment_and_another_is_refused(town: Town) -> None:
    assert await town.created() == await town.created()
    code, said = await refused(town.created("poor"))
    assert (code, said) == ("FAILED_PRECONDITION", "the payment was another one when it first came")
    for missing, wanted in (("NOT_FOUND", intent("card-0", "q")), ("NOT_FOUND", None)):
        get = payment_pb2.GetPaymentRequest(payment_id="nobody")
        call = town.payments.CreateIntent(wanted) if wanted else town.payments.GetPayment(get)
        assert (await refused(call))[0] == missing


async def test_a_lost_answer_is_found_by_asking_again(town: Town) -> None:
    await town.created()
    town.provider.behaviour = Behaviour(lost=1)
    code, said = await refused(town.asked("Authorize"))
    assert code == "DEADLINE_EXCEEDED"
    assert said == "the payment provider: the answer was lost; repeat the call to be sure"
    payment = await town.payments.GetPayment(payment_pb2.GetPaymentRequest(payment_id="p"))
    assert (payment.pending, state_of(payment)) == (True, "CREATED")
    town.provider.behaviour = Behaviour()
    assert await town.asked("Void") == "VOIDED", "which ends the authorization first"
    assert await town.moved() == [("authorize", "succeeded"), ("void", "succeeded")]
    assert (await town.kinds())[1:4] == [
        "AUTHORIZE_REQUESTED",
        "AUTHORIZE_UNKNOWN",
        "AUTHORIZE_SUCCEEDED",
    ]


async def test_fifty_calls_at_once_move_money_once(town: Town) -> None:
    await town.created()
    states = await asyncio.gather(*(town.asked("Authorize") for _ in range(50)))
    assert set(states) == {"AUTHORIZED"}
    await asyncio.gather(*(town.asked("Capture", amount=euros(3)) for _ in range(50)))
    assert await town.moved() == [("authorize", "succeeded"), ("capture", "succeeded")]


async def test_callbacks_in_any_order_and_twice(town: Town) -> None:
    """They end what waits for a lost answer, tell of disputes, and change nothing else."""
    await town.created("disputed")
    await town.asked("Authorize")
    town.provider.behaviour = Behaviour(lost=1, duplicated=1, reordered=1)
    await refused(town.asked("Capture"))
    town.provider.behaviour = Behaviour(duplicated=1, reordered=1)
    assert not await town.provider.tell_some(), "they come later"
    town.provider._wall_ms = lambda: 10**14
    for is_any in (True, False):
        assert await town.provider.tell_some() is is_any
    assert (await town.kinds())[-2:] == ["CAPTURE_SUCCEEDED", "DISPUTED"]
    events = await town.kinds()
    for entry, kind in ((3, "dispute"), (2, "dispute"), (9, "dispute"), (1, "authorize")):
        notice = payment_pb2.NotifyRequest(
            payment_id="p", entry=entry, kind=kind, key="p/Authorize"
        )
        await town.payments.Notify(notice)
    assert await town.kinds() == events, "late, wrong and invented ones"


class Bank:
    """A provider that says yes unless it is away, and processes that share a store."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.is_away = False
        self.operations: list[tuple[str, bool]] = []
        self.fault: Fault | None = None
        self.store = MemoryStore(self._disturb)

    async def ask(
        self, payment_id: str, payment: Payment, request: Request, timeout_ms: float
    ) -> tuple[Phase, str]:
        self.asked.append(request.asked.request_id)
        if self.is_away:
            raise PeerFailed("UNAVAILABLE", "AWAY", "nobody is there", True)
        return Phase.SUCCEEDED, ""

    async def _disturb(self, table: str, writes: bool) -> Fault | None:
        self.operations.append((table, writes))
        fault, self.fault = self.fault, None
        return fault

    def process(self) -> Payments:
        wall_ms = lambda: int(asyncio.get_running_loop().time() * 1000)  # noqa: E731
        host: Any = type("Host", (), {"tables": self.store, "wall_ms": staticmethod(wall_ms)})
        return Payments(host, self)

    async def created(self) -> Payments:
        payments = self.process()
        await payments.watched("p", Deadline(1000))
        event = Event(Step.CREATE, Phase.SUCCEEDED, "", 0, Money.of("EUR", 1), "", INTENT)
        await payments.fulfilled("p", event, Deadline(1000))
        return payments


INTENT = Intent("order", "card-1", "4242")


def wish(step: Step) -> Event:
    return Event(step, Phase.REQUESTED, step.lower(), 0, NO_MONEY, ALL)


def test_an_authorization_takes_two_writes() -> None:
    async def main() -> None:
        bank = Bank()
        payments = await bank.created()
        bank.operations.clear()
        await payments.fulfilled("p", wish(Step.AUTHORIZE), Deadline(1000))
        assert bank.operations == [("shop_payment", True)] * 2
        await payments.fulfilled("p", wish(Step.AUTHORIZE), Deadline(1000))
        assert bank.operations[2:] == [("shop_payment", False)], "an answer follows from a read"
        assert bank.asked == ["authorize"]

    run_virtually(main())


def test_what_a_crash_leaves_open_is_ended_by_whoever_looks() -> None:
    async def main() -> None:
        bank = Bank()
        payments = await bank.created()
        await payments.fulfilled("p", wish(Step.AUTHORIZE), Deadline(1000))
        await passing(2 * LOOK_AFTER_MS / 1000)
        assert await payments.alarms.ring(payments.look) == 1
        assert await payments.alarms.ring(payments.look) == 0, "nobody looks at what is at rest"
        bank.is_away = True
        with pytest.raises(PeerFailed, match="the payment provider"):
            await payments.fulfilled("p", wish(Step.CAPTURE), Deadline(1000))
        other = bank.process()
        for is_away in (True, False):
            bank.is_away = is_away
            await passing(2 * LOOK_AFTER_MS / 1000)
            await other.alarms.ring(other.look)
        assert (await other.streams.load("p", 1000)).state is State.CAPTURED
        assert bank.asked == ["authorize", *["capture"] * 3]

    run_virtually(main())


def test_what_is_written_is_not_called_undone() -> None:
    """The store refuses to write what came of a request: it was carried out all the same."""

    async def main() -> None:
        bank = Bank()
        payments = await bank.created()
        whole = bank.ask

        async def ask(*asked: Any) -> Any:
            bank.fault = Fault.REFUSED
            return await whole(*asked)

        bank.ask = ask  # type: ignore[method-assign]
        with pytest.raises(Unsettled) as unsettled:
            await payments.fulfilled("p", wish(Step.AUTHORIZE), Deadline(1000))
        assert unsettled.value.unknown

    run_virtually(main())


def test_a_process_remembers_so_many_payments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "REMEMBERED_MAX", 2)

    async def main() -> None:
        payments = Bank().process()
        for id in ("a", "b", "c"):
            await payments.fulfilled(id, wish(Step.VOID), Deadline(1000))
        known = [payments.streams.guess(id).state for id in ("a", "b", "c")]
        assert known == [State.NONE, State.VOIDED, State.VOIDED]

    run_virtually(main())
