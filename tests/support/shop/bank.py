"""An in-memory provider and vault for simulations that use the real payment service."""

from functools import partialmethod
from typing import Any

from dynamo_protos.shop import common_pb2, provider_pb2, vault_pb2
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.tools.simulated.provider.logic import (
    DECLINED,
    SUCCEEDED,
    Entry,
    Request,
    process_request,
)


class Bank:
    """Survives crashes. The token `declined` is declined, `asking` is challenged, `disputed` is
    charged back and `norefund` declines refunds."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.declines_refunds = False

    def captured(self) -> dict[str, common_pb2.Money]:
        """Return captures minus refunds, by payment id."""
        net: dict[str, Money] = {}
        for request in (entry.request for entry in self.entries if entry.result == SUCCEEDED):
            if sign := {"capture": 1, "refund": -1}.get(request.kind):
                id, amount = request.payment_id, request.amount
                before = net[id].nanos if id in net else 0
                net[id] = Money(amount.currency_code, before + sign * amount.nanos)
        return {id: as_message(amount) for id, amount in net.items() if amount.nanos}

    def open(self) -> list[str]:
        """Return the payments that are authorized but neither captured nor voided."""
        done = [e.request for e in self.entries if e.result == SUCCEEDED]
        closed = {request.payment_id for request in done if request.kind in ("capture", "void")}
        return [each.payment_id for each in done if each.payment_id not in closed]

    async def Describe(self, request: Any, timeout_ms: float) -> vault_pb2.Card:
        cards = {"declined": "0002", "asking": "3155", "disputed": "0259", "norefund": "5126"}
        last_four = cards.get(request.card_token, "4242")
        return vault_pb2.Card(card_token=request.card_token, last_four=last_four)

    async def ListLedger(self, request: Any, timeout_ms: float) -> provider_pb2.ListLedgerResponse:
        entries = [
            provider_pb2.LedgerEntry(
                entry=number,
                payment_id=entry.request.payment_id,
                kind=entry.request.kind,
                key=entry.request.key,
                result=entry.result,
                amount=as_message(entry.request.amount),
            )
            for number, entry in enumerate(self.entries, 1)
        ]
        return provider_pb2.ListLedgerResponse(entries=entries[request.after :])

    async def _execute(self, proto: Any, timeout_ms: float, *, kind: str) -> Any:
        amount = from_message("amount", proto.amount)
        request = Request(
            proto.key, proto.payment_id, kind, amount, "", proto.last_four, proto.answer
        )
        entries = [entry for entry in self.entries if entry.request.key == proto.key]
        if not entries:
            of_payment = [e for e in self.entries if e.request.payment_id == proto.payment_id]
            entries = process_request(of_payment, request, 0, proto.require_challenge)
            if kind == "refund" and self.declines_refunds:
                entries = [Entry(request, DECLINED, "REFUND_FAILED")]
            self.entries += entries
        assert entries[0].request == request, "a key was reused for another request"
        return provider_pb2.ProviderAnswer(result=entries[0].result, reason=entries[0].reason)

    Authorize = partialmethod(_execute, kind="authorize")
    Confirm = partialmethod(_execute, kind="confirm")
    Capture = partialmethod(_execute, kind="capture")
    Void = partialmethod(_execute, kind="void")
    Refund = partialmethod(_execute, kind="refund")
