"""A payment provider and a vault for simulations with the shop's own payment service.

The provider's rules over a list that outlives every process.
"""

from functools import partialmethod
from typing import Any

from dynamo_protos.shop import common_pb2, provider_pb2, vault_pb2
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.simulated.provider.logic import SUCCEEDED, Entry, Request, answered


class Bank:
    """Stands for both. The card `declined` is, and the holder of `asking` is asked first."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []

    def captured(self) -> dict[str, common_pb2.Money]:
        """What was taken and not paid back, by payment."""
        kept: dict[str, Money] = {}
        for request in (entry.request for entry in self.entries if entry.result == SUCCEEDED):
            if sign := {"capture": 1, "refund": -1}.get(request.kind):
                id, amount = request.payment_id, request.amount
                before = kept[id].nanos if id in kept else 0
                kept[id] = Money(amount.currency_code, before + sign * amount.nanos)
        return {id: as_message(amount) for id, amount in kept.items() if amount.nanos}

    def open(self) -> list[str]:
        """What is set aside and neither taken nor given back."""
        done = [e.request for e in self.entries if e.result == SUCCEEDED]
        over = {request.payment_id for request in done if request.kind in ("capture", "void")}
        return [each.payment_id for each in done if each.payment_id not in over]

    async def Describe(self, request: Any, timeout_ms: float) -> vault_pb2.Card:
        last_four = {"declined": "0002", "asking": "3155"}.get(request.card_token, "4242")
        return vault_pb2.Card(card_token=request.card_token, last_four=last_four)

    async def _carry_out(self, said: Any, timeout_ms: float, *, kind: str) -> Any:
        amount = from_message("amount", said.amount)
        request = Request(said.key, said.payment_id, kind, amount, "", said.last_four, said.answer)
        known = [entry for entry in self.entries if entry.request.key == said.key]
        if not known:
            of_payment = [e for e in self.entries if e.request.payment_id == said.payment_id]
            known = answered(of_payment, request, 0)
            self.entries += known
        assert known[0].request == request, "a key stands for one request"
        return provider_pb2.ProviderAnswer(result=known[0].result, reason=known[0].reason)

    Authorize = partialmethod(_carry_out, kind="authorize")
    Confirm = partialmethod(_carry_out, kind="confirm")
    Capture = partialmethod(_carry_out, kind="capture")
    Void = partialmethod(_carry_out, kind="void")
    Refund = partialmethod(_carry_out, kind="refund")
