"""What the events of a payment say, held against what others say of the same money.

    events ──fold──▶ payment ──┬── the provider's ledger: authorized, captured, refunded, disputed
                               └── the order: what it believes of its payment, and its total

Each account is summed up by itself. A request that is open counts in none: its money may have moved
or not, and whoever ends it finds out.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple

from dynamo_protos.shop import order_pb2, provider_pb2
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.payment.logic import Payment, State

ORDERS_SAY = {
    State.AUTHORIZED: order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED,
    State.CAPTURED: order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
    State.VOIDED: order_pb2.ORDER_PAYMENT_STATE_VOIDED,
    State.PARTIALLY_REFUNDED: order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED,
    State.REFUNDED: order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
}
"""What an order believes of a payment in this state; for others it has no word."""
MAY_HAVE_EXPIRED = frozenset(
    {State.EXPIRED, State.CAPTURED, State.PARTIALLY_REFUNDED, State.REFUNDED, State.DISPUTED}
)
"""The rest of an authorization may have ended by itself: the ledger has no entry for that."""


class Difference(NamedTuple):
    """Where two accounts do not agree."""

    payment_id: str
    what: str


class Ledger:
    """What the provider's ledger says moved, by payment."""

    def __init__(self) -> None:
        self.entries = self.last = 0
        self._moves: dict[str, list[tuple[str, str, int]]] = {}

    @property
    def payment_ids(self) -> set[str]:
        """All that it has an entry of."""
        return set(self._moves)

    def add(self, entry: provider_pb2.LedgerEntry) -> None:
        """The next entry."""
        self.entries, self.last = self.entries + 1, entry.entry
        moves = self._moves.setdefault(entry.payment_id, [])
        if entry.result == "succeeded":
            amount = from_message("amount", entry.amount).nanos
            moves.append((entry.key.removeprefix(f"{entry.payment_id}/"), entry.kind, amount))

    def moved(self, payment_id: str, without: str) -> Counter[str]:
        """So many billionths of each kind, without those of one request."""
        moved: Counter[str] = Counter()
        for request_id, kind, nanos in self._moves.get(payment_id, ()):
            if request_id != without:
                moved[kind] += nanos
                moved[f"{kind}s"] += 1
        return moved


def differences(
    id: str, payment: Payment, ledger: Ledger | None, order: order_pb2.Order | None
) -> Iterator[Difference]:
    """All that is wrong with a payment; `None`: there is nothing to hold it against."""
    told = chain(
        () if ledger is None else _by_ledger(payment, ledger.moved(id, payment.open_id)),
        () if order is None or payment.open_id else _by_order(payment, order),
    )
    for what in told:
        yield Difference(id, what)


def _by_ledger(payment: Payment, moved: Counter[str]) -> Iterator[str]:
    authorized = moved["authorize"] + moved["confirm"]
    aside = 0 if moved["voids"] else authorized - moved["capture"]
    if payment.state in MAY_HAVE_EXPIRED:
        aside = payment.aside.nanos
    for what, here, there in (
        ("set aside", payment.aside, aside),
        ("captured", payment.captured, moved["capture"]),
        ("refunded", payment.refunded, moved["refund"]),
    ):
        if here.nanos != there:
            known = Money(here.currency_code, there)
            yield f"{what}: {_told(here)} by its events, {_told(known)} by the provider's ledger"
    if bool(moved["disputes"]) != (payment.state is State.DISPUTED):
        yield f"{payment.state} by its events, disputed or not by the provider's ledger"


def _by_order(payment: Payment, order: order_pb2.Order) -> Iterator[str]:
    """An order without an id is none: nothing was confirmed, so nothing must have been taken."""
    if not order.order_id:
        if payment.captured.nanos > payment.refunded.nanos:
            yield f"captured: {_told(payment.captured)}, and there is no order"
        return
    if order.total != as_message(payment.amount):
        total = from_message("total", order.total)
        yield f"{_told(payment.amount)} by its events, {_told(total)} by its order"
    believed = ORDERS_SAY.get(payment.state)
    if believed not in (None, order.payment_state):
        name = order_pb2.OrderPaymentState.Name(order.payment_state)
        said = name.removeprefix("ORDER_PAYMENT_STATE_")
        yield f"{payment.state} by its events, {said} by its order"


def _told(money: Money) -> str:
    return f"{money.amount} {money.currency_code}".strip()
