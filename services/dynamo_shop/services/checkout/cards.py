"""Divide a purchase's total among its cards."""

from dynamo_protos.shop import checkout_pb2, common_pb2
from dynamo_protos.shop.order_pb2 import PaymentShare
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_card_token
from dynamo_shop.domain.money import as_message, from_message, total

CARDS_MAX = 5
"""Raising it holds stock for longer, because each card may be challenged in turn."""


def read_card_tokens(request: checkout_pb2.PlaceOrderRequest) -> tuple[str, ...]:
    """Return one empty token if there is no card. Raises InvalidArgument."""
    if not (request.cards or request.card_token):
        return ("",)
    if request.cards and request.card_token:
        raise InvalidArgument("cards", "pass either cards or card_token, not both")
    if len(request.cards) > CARDS_MAX:
        raise InvalidArgument("cards", f"pass at most {CARDS_MAX} cards, got {len(request.cards)}")
    tokens = tuple(card.card_token for card in request.cards) or (request.card_token,)
    for token in tokens:
        check_card_token(token)
    return tokens


def split_total(
    request: checkout_pb2.PlaceOrderRequest, order_id: str, order_total: common_pb2.Money
) -> list[PaymentShare]:
    """Return a share for each card, or none if one card pays. Raises InvalidArgument."""
    due = from_message("total", order_total)
    if due.nanos and not request.cards:  # only a free order needs no card
        check_card_token(request.card_token)
    given = [
        from_message("cards.amount", card.amount) if card.HasField("amount") else None
        for card in request.cards
    ]
    if given.count(None) > 1:
        raise InvalidArgument("cards.amount", "only one card may omit its amount")
    stated = [amount for amount in given if amount is not None]
    for amount in stated:
        if (
            amount.currency_code != due.currency_code
            or amount.nanos <= 0
            or amount != amount.rounded()
        ):
            problem = f"{amount.amount} {amount.currency_code} cannot be paid"
            remedy = f"use a positive amount in whole minor units of {due.currency_code}"
            raise InvalidArgument("cards.amount", f"{problem}: {remedy}")
    rest = due - total(due.currency_code, stated)
    if stated and (rest.nanos <= 0 if None in given else rest.nanos):
        problem = f"the amounts add up to {(due - rest).amount}, and the total is {due.amount}"
        raise InvalidArgument(
            "cards.amount", f"{problem}; make them equal, or omit one to pay the rest"
        )
    if len(given) < 2:
        return []
    ids = [order_id, *(f"{order_id}.{number + 1}" for number in range(1, len(given)))]
    return [
        PaymentShare(payment_id=id, amount=as_message(amount or rest))
        for id, amount in zip(ids, given, strict=True)
    ]
