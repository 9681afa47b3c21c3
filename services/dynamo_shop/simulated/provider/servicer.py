"""The methods of `shop.v1.ProviderService`, as unreliable as asked for, and its callbacks.

request ──▶ latency ──▶ ledger ──▶ answer, or lost
                          └──▶ a second later: Notify, perhaps twice, perhaps out of order
"""

import asyncio
import random
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from dynamo_protos.shop import payment_pb2, payment_pb2_grpc, provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed, Refused, Unsettled
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.peers import asked
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.simulated.provider.ledger import ENTRIES_MAX, Ledger, Numbered
from dynamo_shop.simulated.provider.logic import Request

CALLBACK_MS = 1000
"""How old an entry is when the merchant is told; who asked has long had an answer then."""
CALLBACKS_AT_ONCE = 32
CALLBACK_TIMEOUT_MS = 2000
WORTH_REPEATING = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED")


class Behaviour(NamedTuple):
    """How unreliable the provider is; shares are from 0 to 1."""

    latency_ms: float = 0.0
    """On average; each answer takes up to twice as long."""
    lost: float = 0.0
    """Of requests that are carried out and not answered."""
    duplicated: float = 0.0
    """Of callbacks that come twice."""
    reordered: float = 0.0
    """Of groups of callbacks that come in any order."""


class ProviderService(provider_pb2_grpc.ProviderServiceServicer):
    """The servicer."""

    def __init__(
        self, ledger: Ledger, behaviour: Behaviour, chance: random.Random, host: Host
    ) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._ledger, self.behaviour, self._chance = ledger, behaviour, chance
        self._payments: payment_pb2_grpc.PaymentServiceAsyncStub = host.peers.stub(
            "payment", payment_pb2_grpc.PaymentServiceStub
        )

    @changes
    async def Authorize(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        """An amount set aside."""
        return await self._answer("authorize", request)

    @changes
    async def Confirm(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        """The answer to a challenge."""
        return await self._answer("confirm", request)

    @changes
    async def Capture(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        """Money taken."""
        return await self._answer("capture", request)

    @changes
    async def Void(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        """Nothing set aside any more."""
        return await self._answer("void", request)

    @changes
    async def Refund(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        """Money paid back."""
        return await self._answer("refund", request)

    @reads
    async def ListLedger(
        self, request: provider_pb2.ListLedgerRequest, timeout_ms: float
    ) -> provider_pb2.ListLedgerResponse:
        """A page of the ledger."""
        if not 0 <= request.limit <= ENTRIES_MAX:
            raise Refused("limit", f"limit {request.limit} is not within 0 to {ENTRIES_MAX:,}")
        found = await self._ledger.listed(request.after, request.limit or ENTRIES_MAX)
        return provider_pb2.ListLedgerResponse(entries=map(_rendered, found))

    async def tell(self) -> None:
        """Call the merchant back for every entry, at least once, for ever."""
        while True:
            if not await self.tell_some():
                await asyncio.sleep(CALLBACK_MS / 1000)

    async def tell_some(self) -> bool:
        """The next callbacks; whether there were any, and all arrived."""
        until_ms = self._wall_ms() - CALLBACK_MS
        upto = await self._ledger.told()
        entries = await self._ledger.listed(upto, CALLBACKS_AT_ONCE, until_ms)
        if not entries:
            return False
        arrived = await asyncio.gather(*map(self._told, self._shaken(entries)))
        if all(arrived):
            await self._ledger.tell(entries[-1].number)
        return all(arrived)

    async def _answer(
        self, kind: str, request: provider_pb2.ProviderRequest
    ) -> provider_pb2.ProviderAnswer:
        wanted = _parsed(kind, request)
        await asyncio.sleep(self._chance.uniform(0, 2 * self.behaviour.latency_ms) / 1000)
        number, entry = await self._ledger.entered(wanted, self._wall_ms())
        if self._chance.random() < self.behaviour.lost:
            raise Unsettled("the answer was lost")
        return provider_pb2.ProviderAnswer(
            result=entry.result, reason=entry.reason, challenge=entry.challenge, entry=number
        )

    def _shaken(self, entries: Sequence[Numbered]) -> list[Numbered]:
        """The callbacks as they leave: some twice, some groups in any order."""
        behaviour, chance = self.behaviour, self._chance
        callbacks = [*entries, *(e for e in entries if chance.random() < behaviour.duplicated)]
        if chance.random() < behaviour.reordered:
            chance.shuffle(callbacks)
        return callbacks

    async def _told(self, numbered: Numbered) -> bool:
        """Whether the merchant has heard of an entry; a refusal was heard as well."""
        number, (request, *_) = numbered
        notice = payment_pb2.NotifyRequest(
            payment_id=request.payment_id, entry=number, kind=request.kind, key=request.key
        )
        try:
            await asked(self._payments.Notify, notice, CALLBACK_TIMEOUT_MS)
        except PeerFailed as error:
            return error.code not in WORTH_REPEATING
        return True


def _parsed(kind: str, said: provider_pb2.ProviderRequest) -> Request:
    check_id("payment_id", said.payment_id)
    if not said.key:
        raise Refused("key", "a request has a key")
    amount = from_message("amount", said.amount)
    card = (said.card_token, said.last_four, said.answer)
    return Request(said.key, said.payment_id, kind, amount, *card)


def _rendered(numbered: Numbered) -> provider_pb2.LedgerEntry:
    number, entry = numbered
    return provider_pb2.LedgerEntry(
        entry=number,
        key=entry.request.key,
        payment_id=entry.request.payment_id,
        kind=entry.request.kind,
        result=entry.result,
        amount=as_message(entry.request.amount),
        at_ms=entry.at_ms,
    )


def provider_service(
    ledger: Ledger, behaviour: Behaviour, chance: random.Random, calls_back: bool
) -> Service:
    """The service over one ledger. It is none of those of `dynamo-shop serve`: a real provider is
    elsewhere, and so is what it remembers."""
    return Service(
        name="provider",
        grpc_names=("shop.v1.ProviderService",),
        make=partial(ProviderService, ledger, behaviour, chance),
        register=provider_pb2_grpc.add_ProviderServiceServicer_to_server,
        work=ProviderService.tell if calls_back else None,
    )
