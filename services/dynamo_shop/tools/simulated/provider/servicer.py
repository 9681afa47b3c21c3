"""gRPC handlers and callbacks of `shop.v1.ProviderService`, with fault injection."""

import asyncio
import random
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from dynamo_protos.shop import payment_pb2, payment_pb2_grpc, provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import Indeterminate, InvalidArgument, PeerFailed
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.tools.simulated.provider.ledger import ENTRIES_MAX, Ledger, NumberedEntry
from dynamo_shop.tools.simulated.provider.logic import Request

CALLBACK_MS = 1000
"""Delay before a callback, so that it normally follows the response."""
CALLBACK_BATCH_SIZE = 32
CALLBACK_TIMEOUT_MS = 2000
RETRYABLE_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED")


class ProviderFaults(NamedTuple):
    """Injected faults. Fractions range from 0 to 1."""

    latency_ms: float = 0.0
    """Mean of a uniform distribution that starts at 0."""
    lost: float = 0.0
    """Fraction of requests that are executed but get no response."""
    duplicated: float = 0.0
    """Fraction of callbacks sent twice."""
    reordered: float = 0.0
    """Fraction of callback batches that are shuffled."""


class ProviderService(provider_pb2_grpc.ProviderServiceServicer):
    def __init__(
        self, ledger: Ledger, behaviour: ProviderFaults, rng: random.Random, host: ServiceHost
    ) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._ledger, self.behaviour, self._rng = ledger, behaviour, rng
        self._payments: payment_pb2_grpc.PaymentServiceAsyncStub = host.peers.stub(
            "payment", payment_pb2_grpc.PaymentServiceStub
        )

    @write_rpc
    async def Authorize(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        return await self._process("authorize", request)

    @write_rpc
    async def Confirm(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        return await self._process("confirm", request)

    @write_rpc
    async def Capture(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        return await self._process("capture", request)

    @write_rpc
    async def Void(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        return await self._process("void", request)

    @write_rpc
    async def Refund(
        self, request: provider_pb2.ProviderRequest, timeout_ms: float
    ) -> provider_pb2.ProviderAnswer:
        return await self._process("refund", request)

    @read_rpc
    async def ListLedger(
        self, request: provider_pb2.ListLedgerRequest, timeout_ms: float
    ) -> provider_pb2.ListLedgerResponse:
        if not 0 <= request.limit <= ENTRIES_MAX:
            raise InvalidArgument(
                "limit", f"limit {request.limit} is not within 0 to {ENTRIES_MAX:,}"
            )
        entries = await self._ledger.list_entries(
            request.after, request.limit or ENTRIES_MAX, payment_id=request.payment_id
        )
        return provider_pb2.ListLedgerResponse(entries=map(_to_proto, entries))

    async def run_callbacks(self) -> None:
        """Deliver a callback for every entry at least once, until cancelled."""
        while True:
            if not await self.send_callbacks():
                await asyncio.sleep(CALLBACK_MS / 1000)

    async def send_callbacks(self) -> bool:
        """Send the next batch; return whether it was non-empty and fully delivered."""
        until_ms = self._wall_ms() - CALLBACK_MS
        upto = await self._ledger.read_callback_cursor()
        entries = await self._ledger.list_entries(upto, CALLBACK_BATCH_SIZE, until_ms)
        if not entries:
            return False
        arrived = await asyncio.gather(*map(self._notify, self._inject_faults(entries)))
        if all(arrived):
            await self._ledger.save_callback_cursor(entries[-1].number)
        return all(arrived)

    async def _process(
        self, kind: str, request: provider_pb2.ProviderRequest
    ) -> provider_pb2.ProviderAnswer:
        parsed = _from_proto(kind, request)
        await asyncio.sleep(self._rng.uniform(0, 2 * self.behaviour.latency_ms) / 1000)
        number, entry = await self._ledger.record(
            parsed, self._wall_ms(), request.require_challenge
        )
        if self._rng.random() < self.behaviour.lost:
            raise Indeterminate("the response was lost")
        return provider_pb2.ProviderAnswer(
            result=entry.result, reason=entry.reason, challenge=entry.challenge, entry=number
        )

    def _inject_faults(self, entries: Sequence[NumberedEntry]) -> list[NumberedEntry]:
        """Duplicate and reorder callbacks."""
        behaviour, rng = self.behaviour, self._rng
        callbacks = [*entries, *(e for e in entries if rng.random() < behaviour.duplicated)]
        if rng.random() < behaviour.reordered:
            rng.shuffle(callbacks)
        return callbacks

    async def _notify(self, numbered: NumberedEntry) -> bool:
        """Send one callback. A permanent rejection counts as delivered."""
        number, (request, *_) = numbered
        notice = payment_pb2.NotifyRequest(
            payment_id=request.payment_id, entry=number, kind=request.kind, key=request.key
        )
        try:
            await call_peer(self._payments.Notify, notice, CALLBACK_TIMEOUT_MS)
        except PeerFailed as error:
            return error.code not in RETRYABLE_CODES
        return True


def _from_proto(kind: str, proto: provider_pb2.ProviderRequest) -> Request:
    check_id("payment_id", proto.payment_id)
    if not proto.key:
        raise InvalidArgument("key", "key must not be empty")
    amount = from_message("amount", proto.amount)
    card = (proto.card_token, proto.last_four, proto.answer)
    return Request(proto.key, proto.payment_id, kind, amount, *card)


def _to_proto(numbered: NumberedEntry) -> provider_pb2.LedgerEntry:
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


DECLARATION = Service(
    name="provider",
    grpc_names=("shop.v1.ProviderService",),
    make=ProviderService,  # type: ignore[arg-type]  # provider_service binds the other arguments
    register=provider_pb2_grpc.add_ProviderServiceServicer_to_server,
    uses=("payment",),
)


def provider_service(
    ledger: Ledger, behaviour: ProviderFaults, rng: random.Random, calls_back: bool
) -> Service:
    """Declare the provider. Like a real one, it runs outside `dynamo-shop serve`."""
    return replace(
        DECLARATION,
        make=partial(ProviderService, ledger, behaviour, rng),
        work=ProviderService.run_callbacks if calls_back else None,
    )
