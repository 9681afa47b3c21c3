"""No repetition, lost answer, crash or rival moves money twice.

Callers of several processes want things of one payment, at once and again, while the store and the
provider lose requests and answers. The naive model is a list of what the provider carried out; at
the end everybody has repeated until an answer came, and list, events and answers say the same.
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
from shop_store import Fault, MemoryStore
from virtual_loop import VirtualLoop, passing

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import PeerFailed, Precluded, ShopError
from dynamo_shop.domain.money import Money
from dynamo_shop.payment.events import NO_MONEY, Event, Intent, Phase, Step
from dynamo_shop.payment.logic import (
    ALL,
    LOOK_AFTER_MS,
    UNANSWERED,
    UNANSWERED_MS,
    Payment,
    Request,
)
from dynamo_shop.payment.processor import Payments
from dynamo_shop.payment.provider_client import PHASES
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.simulated.provider import logic as bank

pytestmark = pytest.mark.slow

ID, PROCESSES = "payment", 2
PRICE = Money.of("USD", 10)
CARDS = ("4242", "4242", "4242", "3155", "0002", "5126")
WISHES = tuple(
    (step, number, amount)
    for step, amounts in (
        (Step.AUTHORIZE, (0,)),
        (Step.CONFIRM, (0,)),
        (Step.VOID, (0,)),
        (Step.CAPTURE, (0, 3, 7)),
        (Step.REFUND, (0, 2, 5)),
    )
    for amount in amounts
    for number in (1, 2)
)
"""Amount 0: all."""
WAY = ((Step.AUTHORIZE, 1, 0), (Step.CONFIRM, 1, 0), (Step.CAPTURE, 1, 3), (Step.REFUND, 1, 2))


class Bank:
    """The provider's rules over a list, behind a network that loses and repeats."""

    def __init__(self, world: "Purchase") -> None:
        self.world = world
        self.entries: list[bank.Entry] = []

    async def ask(
        self, payment_id: str, payment: Payment, request: Request, timeout_ms: float
    ) -> tuple[Phase, str]:
        chance, asked = self.world.chance, request.asked
        amount = payment.amount if asked.step is Step.CONFIRM else asked.amount
        said = bank.Request(
            f"{payment_id}/{asked.request_id}",
            *(payment_id, asked.step.lower(), amount),
            *("card", payment.intent.last_four, asked.remark.replace(ALL, "")),
        )
        if self.world.is_lost():
            raise PeerFailed("UNAVAILABLE", "LOST", "the request was lost", True)
        await passing(chance.random() / 50)
        entry = self.carry_out(said)
        if chance.random() < 0.2:
            asyncio.get_running_loop().call_later(chance.random(), self.carry_out, said)
        await passing(chance.random() / 50)
        if self.world.is_lost():
            raise PeerFailed("DEADLINE_EXCEEDED", "LOST", "the answer was lost", True)
        return PHASES[entry.result], entry.reason or entry.challenge

    def carry_out(self, request: bank.Request) -> bank.Entry:
        """Once for each key."""
        known = [entry for entry in self.entries if entry.request.key == request.key]
        if not known:
            known = bank.answered(self.entries, request, self.world.wall_ms())
            self.entries += known
        assert known[0].request == request, "a key stands for one request"
        return known[0]

    def moved(self, *kinds: str) -> int:
        """So much was moved, in nanos."""
        return sum(
            entry.request.amount.nanos
            for entry in self.entries
            if entry.result == bank.SUCCEEDED and entry.request.kind in kinds
        )


class Purchase(RuleBasedStateMachine):
    """One payment, its callers, and everything that can go wrong."""

    @initialize(
        seed=st.integers(0, 2**32),
        card=st.sampled_from(CARDS),
        far=st.integers(0, 5),
        trouble=st.sampled_from([0.0, 0.05, 0.2]),
    )
    def begin(self, seed: int, card: str, far: int, trouble: float) -> None:
        """A payment that has come so far; from now on such a share of everything goes wrong."""
        self.chance, self.trouble = Random(seed), 0.0
        self.failures: list[BaseException | None] = []
        self.known = 0
        """How many events somebody was told of."""
        self.told: dict[str, str] = {}
        self.wanted: dict[str, Event] = {}
        self.bank, self.store = Bank(self), MemoryStore(self._disturb)
        self.runner = asyncio.Runner(loop_factory=VirtualLoop)
        self.calls: list[set[asyncio.Task[None]]] = [set() for _ in range(PROCESSES)]
        self.processes = [self.process() for _ in range(PROCESSES)]
        intent = Intent("order", "card", card)
        self.create = Event(Step.CREATE, Phase.SUCCEEDED, "", 0, PRICE, "", intent)
        for act in (self.created, *(partial(self.wished, wish) for wish in WAY))[:far]:
            act(which=0)
            self.time_passes(1000)
        self.trouble = trouble

    def process(self) -> Payments:
        host: Any = type("Host", (), {"tables": self.store, "wall_ms": staticmethod(self.wall_ms)})
        return Payments(host, self.bank)

    def wall_ms(self) -> int:
        return int(self.runner.get_loop().time() * 1000) + 10**12

    async def _disturb(self, table: str, writes: bool) -> Fault | None:
        await passing(self.chance.random() / 100)
        return self.chance.choice(list(Fault)) if self.is_lost() else None

    def is_lost(self) -> bool:
        return self.chance.random() < self.trouble

    @rule(which=st.integers(0, PROCESSES - 1))
    def created(self, which: int) -> None:
        self._call(which, "create", self.create)

    @rule(wish=st.sampled_from(WISHES), which=st.integers(0, PROCESSES - 1))
    def wished(self, wish: tuple[Step, int, int], which: int) -> None:
        """Another call, also if the same one is underway or long over."""
        step, number, units = wish
        id = f"{step}-{number}-{units}"
        amount = Money.of("USD", units) if units else NO_MONEY
        remark = "yes" if step is Step.CONFIRM else "" if units else ALL
        self._call(which, id, Event(step, Phase.REQUESTED, id, 0, amount, remark))

    @rule(wishes=st.lists(st.sampled_from(WISHES), min_size=2, max_size=9))
    def many_at_once(self, wishes: list[tuple[Step, int, int]]) -> None:
        """Callers of all processes."""
        for number, wish in enumerate(wishes):
            self.wished(wish, number % PROCESSES)
        self.time_passes(30)

    @rule(which=st.integers(0, PROCESSES - 1))
    def process_dies(self, which: int) -> None:
        """Its calls end wherever they are, and another one knows nothing."""
        for call in self.calls[which]:
            call.cancel()
        self.processes[which] = self.process()

    @rule(milliseconds=st.sampled_from([1, 5, 20, 100, 1000]))
    def time_passes(self, milliseconds: int) -> None:
        self.runner.run(passing(milliseconds / 1000))

    @rule(which=st.integers(0, PROCESSES - 1))
    def alarms_ring(self, which: int) -> None:
        """Somebody looks after what was left, whatever goes wrong."""
        self.time_passes(LOOK_AFTER_MS)
        self.runner.run(self._rung(self.processes[which]))

    @invariant()
    def no_more_moves_than_there_is(self) -> None:
        moved = self.bank.moved if hasattr(self, "bank") else lambda *_: 0
        assert moved("authorize", "confirm") <= PRICE.nanos
        assert moved("refund") <= moved("capture") <= moved("authorize", "confirm")

    def teardown(self) -> None:
        if hasattr(self, "runner"):
            try:
                self.runner.run(self._settled())
            finally:
                self.runner.close()

    def _call(self, which: int, id: str, wish: Event) -> None:
        self.wanted[id] = wish
        call = self.runner.get_loop().create_task(self._wish(self.processes[which], id, wish))
        self.calls[which].add(call)
        call.add_done_callback(self._ended)

    def _ended(self, call: asyncio.Task[None]) -> None:
        for calls in self.calls:
            calls.discard(call)
        if not call.cancelled() and call.exception() is not None:
            self.failures.append(call.exception())

    async def _wish(self, payments: Payments, id: str, wish: Event) -> None:
        """What is told once holds for ever, and nobody is told what was before."""
        known = self.known
        try:
            if wish.step is Step.CREATE:
                await payments.watched(ID, Deadline(1000))
            payment = await payments.fulfilled(ID, wish, Deadline(1000))
            assert payment.sequence >= known
            self.known, told = max(self.known, payment.sequence), "done"
        except Precluded as error:
            told = error.reason
        except (ShopError, DynamoError):
            return  # to be repeated
        if told not in ("ILLEGAL_TRANSITION", "AMOUNT_EXCEEDED"):  # these may pass
            assert self.told.setdefault(id, told) == told

    async def _rung(self, payments: Payments) -> int:
        with suppress(DynamoError):
            return await payments.alarms.ring(payments.look)
        return 0

    async def _settled(self) -> None:
        """The money that left is the money that everybody was told of."""
        while any(self.calls):
            await passing(0.01)
        assert not self.failures
        self.trouble = 0.0
        payments = self.process()
        await passing(1 + LOOK_AFTER_MS / 1000)
        await self._rung(payments)
        assert (await payments.streams.load(ID, 1000)).open is None, "nobody had to ask again"
        for id, wish in self.wanted.items():
            await self._wish(payments, id, wish)
        payment = await self.process().streams.load(ID, 1000)
        assert payment.open is None
        assert payment.captured.nanos == self.bank.moved("capture")
        assert payment.refunded.nanos == self.bank.moved("refund")
        asked = {entry.request.key for entry in self.bank.entries}
        assert asked == {f"{ID}/{id}" for id in payment.requests if f"{ID}/{id}" in asked}
        for kind in (Step.CAPTURE, Step.REFUND):
            done = [
                payment.requests[id].asked.amount.nanos
                for id, told in self.told.items()
                if told == "done" and self.wanted[id].step is kind
            ]
            assert sum(done) == self.bank.moved(kind.lower())
        for is_over in (False, False, True):
            await passing(2 * UNANSWERED_MS / 1000)
            rung = await self._rung(payments)
            assert not (rung and is_over), "nobody looks at what is over"
        assert (await payments.streams.load(ID, 1000)).state not in UNANSWERED


Purchase.TestCase.settings = settings(max_examples=70, stateful_step_count=25)
TestPurchase = Purchase.TestCase
