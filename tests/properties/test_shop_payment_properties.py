"""Retries, lost messages, crashes and concurrent callers never move money twice.

The model is the list of operations that the provider executed. After all retries, it must agree
with the events and with the responses that callers received.
"""

import asyncio
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from plugins.example_counts import scale_examples
from shop.store import Fault, MemoryStore
from timing.virtual_loop import VirtualLoop, passing

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import FailedPrecondition, PeerFailed, ShopError
from dynamo_shop.domain.money import Money
from dynamo_shop.services.payment.events import NO_MONEY, Intent, PaymentEvent, PaymentStep, Phase
from dynamo_shop.services.payment.logic import (
    ALL,
    AWAITING_CALLER,
    IDLE_EXPIRY_MS,
    RECOVERY_DELAY_MS,
    Payment,
    PaymentRequest,
)
from dynamo_shop.services.payment.processor import PaymentProcessor
from dynamo_shop.services.payment.provider_client import PHASES
from dynamo_shop.tools.simulated.provider import logic as bank
from dynamo_shop.util.deadline import Deadline

pytestmark = pytest.mark.slow

ID, PROCESSES = "payment", 2
PRICE = Money.of("USD", 10)
CARDS = ("4242", "4242", "4242", "3155", "0002", "5126")
COMMANDS = tuple(
    (step, number, amount)
    for step, amounts in (
        (PaymentStep.AUTHORIZE, (0,)),
        (PaymentStep.CONFIRM, (0,)),
        (PaymentStep.VOID, (0,)),
        (PaymentStep.CAPTURE, (0, 3, 7)),
        (PaymentStep.REFUND, (0, 2, 5)),
    )
    for amount in amounts
    for number in (1, 2)
)
"""An amount of 0 means all that remains."""
HAPPY_PATH = (
    (PaymentStep.AUTHORIZE, 1, 0),
    (PaymentStep.CONFIRM, 1, 0),
    (PaymentStep.CAPTURE, 1, 3),
    (PaymentStep.REFUND, 1, 2),
)


class LossyProvider:
    """The provider's logic behind a network that drops and duplicates messages."""

    def __init__(self, world: PaymentMachine) -> None:
        self.world = world
        self.entries: list[bank.Entry] = []

    async def ask(
        self, payment_id: str, payment: Payment, request: PaymentRequest, timeout_ms: float
    ) -> tuple[Phase, str]:
        rng, first_event = self.world.rng, request.first_event
        amount = payment.amount if first_event.step is PaymentStep.CONFIRM else first_event.amount
        provider_request = bank.Request(
            f"{payment_id}/{first_event.request_id}",
            payment_id,
            first_event.step.lower(),
            amount,
            "card",
            payment.intent.last_four,
            first_event.remark.replace(ALL, ""),
        )
        if self.world.is_lost():
            raise PeerFailed("UNAVAILABLE", "LOST", "the request was lost", True)
        await passing(rng.random() / 50)
        entry = self.execute_once(provider_request)
        if rng.random() < 0.2:
            asyncio.get_running_loop().call_later(rng.random(), self.execute_once, provider_request)
        await passing(rng.random() / 50)
        if self.world.is_lost():
            raise PeerFailed("DEADLINE_EXCEEDED", "LOST", "the answer was lost", True)
        return PHASES[entry.result], entry.reason or entry.challenge

    def execute_once(self, request: bank.Request) -> bank.Entry:
        """Execute a request once per key."""
        entries = [entry for entry in self.entries if entry.request.key == request.key]
        if not entries:
            entries = bank.process_request(self.entries, request, self.world.wall_ms())
            self.entries += entries
        assert entries[0].request == request, "a key was reused for another request"
        return entries[0]

    def moved(self, *kinds: str) -> int:
        """Return the total of these operations in nanos."""
        return sum(
            entry.request.amount.nanos
            for entry in self.entries
            if entry.result == bank.SUCCEEDED and entry.request.kind in kinds
        )


class PaymentMachine(RuleBasedStateMachine):
    """One payment with concurrent callers and injected faults."""

    @initialize(
        seed=st.integers(0, 2**32),
        card=st.sampled_from(CARDS),
        steps=st.integers(0, 5),
        fault_rate=st.sampled_from([0.0, 0.05, 0.2]),
    )
    def begin(self, seed: int, card: str, steps: int, fault_rate: float) -> None:
        """Advance the payment by `steps`, then inject faults at `fault_rate`."""
        self.rng, self.fault_rate = Random(seed), 0.0
        self.failures: list[BaseException | None] = []
        self.last_sequence = 0
        """The highest sequence number that any caller has seen."""
        self.outcomes: dict[str, str] = {}
        self.submitted: dict[str, PaymentEvent] = {}
        self.bank, self.store = LossyProvider(self), MemoryStore(self._inject_fault)
        self.runner = asyncio.Runner(loop_factory=VirtualLoop)
        self.calls: list[set[asyncio.Task[None]]] = [set() for _ in range(PROCESSES)]
        self.processes = [self.process() for _ in range(PROCESSES)]
        intent = Intent("order", "card", card)
        self.create = PaymentEvent(PaymentStep.CREATE, Phase.SUCCEEDED, "", 0, PRICE, "", intent)
        for act in (
            self.create_payment,
            *(partial(self.send_command, command) for command in HAPPY_PATH),
        )[:steps]:
            act(which=0)
            self.time_passes(1000)
        self.fault_rate = fault_rate

    def process(self) -> PaymentProcessor:
        host: Any = type("Host", (), {"tables": self.store, "wall_ms": staticmethod(self.wall_ms)})
        return PaymentProcessor(host, self.bank)

    def wall_ms(self) -> int:
        return int(self.runner.get_loop().time() * 1000) + 10**12

    async def _inject_fault(self, table: str, writes: bool) -> Fault | None:
        await passing(self.rng.random() / 100)
        return self.rng.choice(list(Fault)) if self.is_lost() else None

    def is_lost(self) -> bool:
        return self.rng.random() < self.fault_rate

    @rule(which=st.integers(0, PROCESSES - 1))
    def create_payment(self, which: int) -> None:
        self._call(which, "create", self.create)

    @rule(command=st.sampled_from(COMMANDS), which=st.integers(0, PROCESSES - 1))
    def send_command(self, command: tuple[PaymentStep, int, int], which: int) -> None:
        """Start a call, which may duplicate a running or finished one."""
        step, number, units = command
        id = f"{step}-{number}-{units}"
        amount = Money.of("USD", units) if units else NO_MONEY
        remark = "yes" if step is PaymentStep.CONFIRM else "" if units else ALL
        self._call(which, id, PaymentEvent(step, Phase.REQUESTED, id, 0, amount, remark))

    @rule(commands=st.lists(st.sampled_from(COMMANDS), min_size=2, max_size=9))
    def many_at_once(self, commands: list[tuple[PaymentStep, int, int]]) -> None:
        for number, command in enumerate(commands):
            self.send_command(command, number % PROCESSES)
        self.time_passes(30)

    @rule(which=st.integers(0, PROCESSES - 1))
    def process_dies(self, which: int) -> None:
        """Cancel its calls and replace it with a process whose cache is empty."""
        for call in self.calls[which]:
            call.cancel()
        self.processes[which] = self.process()

    @rule(milliseconds=st.sampled_from([1, 5, 20, 100, 1000]))
    def time_passes(self, milliseconds: int) -> None:
        self.runner.run(passing(milliseconds / 1000))

    @rule(which=st.integers(0, PROCESSES - 1))
    def fire_timers(self, which: int) -> None:
        self.time_passes(RECOVERY_DELAY_MS)
        self.runner.run(self._fire(self.processes[which]))

    @invariant()
    def amounts_stay_within_the_authorization(self) -> None:
        moved = self.bank.moved if hasattr(self, "bank") else lambda *_: 0
        assert moved("authorize", "confirm") <= PRICE.nanos
        assert moved("refund") <= moved("capture") <= moved("authorize", "confirm")

    def teardown(self) -> None:
        if hasattr(self, "runner"):
            try:
                self.runner.run(self._check_final_state())
            finally:
                self.runner.close()

    def _call(self, which: int, id: str, command: PaymentEvent) -> None:
        self.submitted[id] = command
        call = self.runner.get_loop().create_task(self._execute(self.processes[which], id, command))
        self.calls[which].add(call)
        call.add_done_callback(self._on_done)

    def _on_done(self, call: asyncio.Task[None]) -> None:
        for calls in self.calls:
            calls.discard(call)
        if not call.cancelled() and call.exception() is not None:
            self.failures.append(call.exception())

    async def _execute(self, payments: PaymentProcessor, id: str, command: PaymentEvent) -> None:
        """Check that results are final and that no caller sees an older state."""
        last_sequence = self.last_sequence
        try:
            if command.step is PaymentStep.CREATE:
                await payments.schedule_recovery(ID, Deadline(1000))
            payment = await payments.execute(ID, command, Deadline(1000))
            assert payment.sequence >= last_sequence
            self.last_sequence, outcome = max(self.last_sequence, payment.sequence), "done"
        except FailedPrecondition as error:
            outcome = error.reason
        except ShopError, DynamoError:
            return  # retried in teardown
        if outcome not in ("ILLEGAL_TRANSITION", "AMOUNT_EXCEEDED"):  # not final
            assert self.outcomes.setdefault(id, outcome) == outcome

    async def _fire(self, payments: PaymentProcessor) -> int:
        with suppress(DynamoError):
            return await payments.timers.fire_due(payments.on_timer)
        return 0

    async def _check_final_state(self) -> None:
        """Check that the provider, the events and the responses agree."""
        while any(self.calls):
            await passing(0.01)
        assert not self.failures
        self.fault_rate = 0.0
        payments = self.process()
        await passing(1 + RECOVERY_DELAY_MS / 1000)
        await self._fire(payments)
        assert (await payments.streams.load(ID, 1000)).open is None, (
            "the timer must resolve open requests"
        )
        for id, command in self.submitted.items():
            await self._execute(payments, id, command)
        payment = await self.process().streams.load(ID, 1000)
        assert payment.open is None
        assert payment.captured.nanos == self.bank.moved("capture")
        assert payment.refunded.nanos == self.bank.moved("refund")
        provider_keys = {entry.request.key for entry in self.bank.entries}
        assert provider_keys == {
            f"{ID}/{id}" for id in payment.requests if f"{ID}/{id}" in provider_keys
        }
        for kind in (PaymentStep.CAPTURE, PaymentStep.REFUND):
            done = [
                payment.requests[id].first_event.amount.nanos
                for id, outcome in self.outcomes.items()
                if outcome == "done" and self.submitted[id].step is kind
            ]
            assert sum(done) == self.bank.moved(kind.lower())
        for is_over in (False, False, True):
            await passing(2 * IDLE_EXPIRY_MS / 1000)
            fired = await self._fire(payments)
            assert not (fired and is_over), "a finished payment has no timer"
        assert (await payments.streams.load(ID, 1000)).state not in AWAITING_CALLER


PaymentMachine.TestCase.settings = settings(max_examples=scale_examples(70), stateful_step_count=25)
TestPaymentMachine = PaymentMachine.TestCase
