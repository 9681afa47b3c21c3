"""Payments over gRPC, and the processor's crash recovery and store usage."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from shop.payment_stack import PaymentStack, euros, intent, state_of
from shop.server import running_shop
from shop.store import Fault, MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import (
    payment_pb2,
)
from dynamo_shop.domain.errors import Indeterminate, PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.services.payment import streams
from dynamo_shop.services.payment.events import NO_MONEY, Intent, PaymentEvent, PaymentStep, Phase
from dynamo_shop.services.payment.logic import (
    ALL,
    RECOVERY_DELAY_MS,
    Payment,
    PaymentRequest,
    PaymentState,
)
from dynamo_shop.services.payment.processor import PaymentProcessor
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.services.vault.servicer import vault_service
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service
from dynamo_shop.util.deadline import Deadline


async def expect_error(call: Any) -> tuple[str, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code().name, caught.value.details() or ""


@pytest_asyncio.fixture
async def stack(tmp_path: Path) -> AsyncIterator[PaymentStack]:
    with Ledger(tmp_path / "ledger") as ledger:
        more = [
            vault_service(bytes(KEY_BYTES)),
            provider_service(ledger, ProviderFaults(), Random(1), True),
        ]
        async with running_shop(names=["payment"], more=more) as shop:
            yield PaymentStack(shop.server, shop.channel, ledger)


async def test_payment_lifecycle(stack: PaymentStack) -> None:
    payment = await stack.create()
    assert (state_of(payment), payment.order_id, payment.amount) == ("CREATED", "order", euros(10))
    assert await stack.call("Authorize") == "AUTHORIZED"
    assert await stack.call("Capture", amount=euros(4)) == "PARTIALLY_CAPTURED"
    assert await stack.call("Capture", request_id="rest") == "CAPTURED"
    for _ in range(2):
        assert await stack.call("Refund", amount=euros(1)) == "PARTIALLY_REFUNDED"
    payment = await stack.payments.GetPayment(payment_pb2.GetPaymentRequest(payment_id="p"))
    assert (payment.captured, payment.refunded) == (euros(10), euros(1))
    assert (await stack.kinds())[:4] == [
        "CREATED",
        "AUTHORIZE_REQUESTED",
        "AUTHORIZE_SUCCEEDED",
        "CAPTURE_REQUESTED",
    ]
    assert [kind for kind, _ in await stack.read_ledger()] == [
        "authorize",
        "capture",
        "capture",
        "refund",
    ]


async def test_decline_is_a_result_not_an_error(stack: PaymentStack) -> None:
    await stack.create("poor")
    request = payment_pb2.AuthorizeRequest(payment_id="p", request_id="r")
    for _ in range(2):
        payment = await stack.payments.Authorize(request)
        assert (state_of(payment), payment.decline_reason) == ("DECLINED", "INSUFFICIENT_FUNDS")


@pytest.mark.parametrize(("answer", "state"), [("yes", "AUTHORIZED"), ("no!", "DECLINED")])
async def test_challenge_answer_decides_the_payment(
    stack: PaymentStack, answer: str, state: str
) -> None:
    await stack.create("challenged")
    request = payment_pb2.AuthorizeRequest(payment_id="p", request_id="r")
    payment = await stack.payments.Authorize(request)
    assert state_of(payment) == "REQUIRES_ACTION"
    assert "10 EUR" in payment.challenge
    assert await stack.call("ConfirmAction", answer=answer) == state


async def test_early_void_blocks_create_and_authorize(stack: PaymentStack) -> None:
    assert await stack.call("Void") == "VOIDED"
    code, details = await expect_error(stack.create())
    assert (code, details) == ("FAILED_PRECONDITION", "cannot create a payment that is VOIDED")
    assert (await expect_error(stack.call("Authorize")))[0] == "FAILED_PRECONDITION"
    assert await stack.read_ledger() == []


async def test_create_intent_is_idempotent(stack: PaymentStack) -> None:
    assert await stack.create() == await stack.create()
    code, details = await expect_error(stack.create("poor"))
    assert (code, details) == (
        "FAILED_PRECONDITION",
        "the payment exists with different arguments; use a new id",
    )
    for missing, request in (("NOT_FOUND", intent("card-0", "q")), ("NOT_FOUND", None)):
        get = payment_pb2.GetPaymentRequest(payment_id="nobody")
        call = stack.payments.CreateIntent(request) if request else stack.payments.GetPayment(get)
        assert (await expect_error(call))[0] == missing


async def test_lost_response_is_resolved_by_the_next_call(stack: PaymentStack) -> None:
    await stack.create()
    stack.provider.behaviour = ProviderFaults(lost=1)
    code, details = await expect_error(stack.call("Authorize"))
    assert code == "DEADLINE_EXCEEDED"
    assert details == "the payment provider: the response was lost; repeat the call to be sure"
    payment = await stack.payments.GetPayment(payment_pb2.GetPaymentRequest(payment_id="p"))
    assert (payment.pending, state_of(payment)) == (True, "CREATED")
    stack.provider.behaviour = ProviderFaults()
    assert await stack.call("Void") == "VOIDED", "the void first resolves the authorization"
    assert await stack.read_ledger() == [("authorize", "succeeded"), ("void", "succeeded")]
    assert (await stack.kinds())[1:4] == [
        "AUTHORIZE_REQUESTED",
        "AUTHORIZE_UNKNOWN",
        "AUTHORIZE_SUCCEEDED",
    ]


async def test_fifty_calls_at_once_move_money_once(stack: PaymentStack) -> None:
    await stack.create()
    states = await asyncio.gather(*(stack.call("Authorize") for _ in range(50)))
    assert set(states) == {"AUTHORIZED"}
    await asyncio.gather(*(stack.call("Capture", amount=euros(3)) for _ in range(50)))
    assert await stack.read_ledger() == [("authorize", "succeeded"), ("capture", "succeeded")]


async def test_duplicated_and_reordered_callbacks(stack: PaymentStack) -> None:
    """Callbacks resolve lost responses and record disputes, and change nothing else."""
    now_ms = stack.provider._wall_ms()
    stack.provider._wall_ms = lambda: now_ms
    await stack.create("disputed")
    await stack.call("Authorize")
    stack.provider.behaviour = ProviderFaults(lost=1, duplicated=1, reordered=1)
    await expect_error(stack.call("Capture"))
    stack.provider.behaviour = ProviderFaults(duplicated=1, reordered=1)
    assert not await stack.provider.send_callbacks(), "callbacks are delayed"
    stack.provider._wall_ms = lambda: 10**14
    for is_any in (True, False):
        assert await stack.provider.send_callbacks() is is_any
    assert (await stack.kinds())[-2:] == ["CAPTURE_SUCCEEDED", "DISPUTED"]
    events = await stack.kinds()
    for entry, kind in ((3, "dispute"), (2, "dispute"), (9, "dispute"), (1, "authorize")):
        notice = payment_pb2.NotifyRequest(
            payment_id="p", entry=entry, kind=kind, key="p/Authorize"
        )
        await stack.payments.Notify(notice)
    assert await stack.kinds() == events, "stale and forged callbacks are ignored"


class StubProvider:
    """A provider that approves everything while reachable, plus a shared store."""

    def __init__(self) -> None:
        self.requests: list[str] = []
        self.is_down = False
        self.operations: list[tuple[str, bool]] = []
        self.fault: Fault | None = None
        self.store = MemoryStore(self._inject_fault)

    async def ask(
        self, payment_id: str, payment: Payment, request: PaymentRequest, timeout_ms: float
    ) -> tuple[Phase, str]:
        self.requests.append(request.first_event.request_id)
        if self.is_down:
            raise PeerFailed("UNAVAILABLE", "AWAY", "unreachable", True)
        return Phase.SUCCEEDED, ""

    async def _inject_fault(self, table: str, writes: bool) -> Fault | None:
        self.operations.append((table, writes))
        fault, self.fault = self.fault, None
        return fault

    def process(self) -> PaymentProcessor:
        wall_ms = lambda: int(asyncio.get_running_loop().time() * 1000)  # noqa: E731
        host: Any = type("Host", (), {"tables": self.store, "wall_ms": staticmethod(wall_ms)})
        return PaymentProcessor(host, self)

    async def create(self) -> PaymentProcessor:
        payments = self.process()
        await payments.schedule_recovery("p", Deadline(1000))
        event = PaymentEvent(
            PaymentStep.CREATE, Phase.SUCCEEDED, "", 0, Money.of("EUR", 1), "", INTENT
        )
        await payments.execute("p", event, Deadline(1000))
        return payments


INTENT = Intent("order", "card-1", "4242")


def command(step: PaymentStep) -> PaymentEvent:
    return PaymentEvent(step, Phase.REQUESTED, step.lower(), 0, NO_MONEY, ALL)


def test_an_authorization_takes_two_writes() -> None:
    async def main() -> None:
        bank = StubProvider()
        payments = await bank.create()
        bank.operations.clear()
        await payments.execute("p", command(PaymentStep.AUTHORIZE), Deadline(1000))
        assert bank.operations == [("shop_payment", True)] * 2
        await payments.execute("p", command(PaymentStep.AUTHORIZE), Deadline(1000))
        assert bank.operations[2:] == [("shop_payment", False)], (
            "a response without a write needs a read"
        )
        assert bank.requests == ["authorize"]

    run_virtually(main())


def test_timer_resolves_an_abandoned_request() -> None:
    async def main() -> None:
        bank = StubProvider()
        payments = await bank.create()
        await payments.execute("p", command(PaymentStep.AUTHORIZE), Deadline(1000))
        await passing(2 * RECOVERY_DELAY_MS / 1000)
        assert await payments.timers.fire_due(payments.on_timer) == 1
        assert await payments.timers.fire_due(payments.on_timer) == 0, (
            "a settled payment has no timer"
        )
        bank.is_down = True
        with pytest.raises(PeerFailed, match="the payment provider"):
            await payments.execute("p", command(PaymentStep.CAPTURE), Deadline(1000))
        other = bank.process()
        for is_down in (True, False):
            bank.is_down = is_down
            await passing(2 * RECOVERY_DELAY_MS / 1000)
            await other.timers.fire_due(other.on_timer)
        assert (await other.streams.load("p", 1000)).state is PaymentState.CAPTURED
        assert bank.requests == ["authorize", *["capture"] * 3]

    run_virtually(main())


def test_failure_after_the_request_is_stored_has_an_unknown_outcome() -> None:
    """The provider executed the request, but the store rejects the outcome event."""

    async def main() -> None:
        bank = StubProvider()
        payments = await bank.create()
        original = bank.ask

        async def ask(*arguments: Any) -> Any:
            bank.fault = Fault.REFUSED
            return await original(*arguments)

        bank.ask = ask  # type: ignore[method-assign]
        with pytest.raises(Indeterminate) as unsettled:
            await payments.execute("p", command(PaymentStep.AUTHORIZE), Deadline(1000))
        assert unsettled.value.unknown

    run_virtually(main())


def test_payment_cache_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "CACHE_ENTRIES_MAX", 2)

    async def main() -> None:
        payments = StubProvider().process()
        for id in ("a", "b", "c"):
            await payments.execute(id, command(PaymentStep.VOID), Deadline(1000))
        known = [payments.streams.get_cached(id).state for id in ("a", "b", "c")]
        assert known == [PaymentState.NONE, PaymentState.VOIDED, PaymentState.VOIDED]

    run_virtually(main())
