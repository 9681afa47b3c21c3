"""Messages of the demo's API as those of the shop, and back."""

import hashlib
from collections.abc import Iterable

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop import catalog_pb2, common_pb2, order_pb2, vault_pb2
from dynamo_shop.domain.errors import Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message, total


def id_of(user_id: str) -> str:
    """A user's id here: the same, unless it has signs that ids here do not have."""
    try:
        check_id("user_id", user_id)
    except Refused:
        return f"u{hashlib.sha256(user_id.encode()).hexdigest()[:32]}"
    return user_id


def money(amount: common_pb2.Money) -> demo.Money:
    """An amount of the shop."""
    return demo.Money(currency_code=amount.currency_code, units=amount.units, nanos=amount.nanos)


def native_money(amount: demo.Money) -> common_pb2.Money:
    """An amount of the demo's callers."""
    return common_pb2.Money(
        currency_code=amount.currency_code, units=amount.units, nanos=amount.nanos
    )


def product(known: catalog_pb2.Product) -> demo.Product:
    """A product of the shop."""
    return demo.Product(
        id=known.product_id,
        name=known.name,
        description=known.description,
        picture=known.picture,
        price_usd=money(known.price),
        categories=known.categories,
    )


def native_address(address: demo.Address) -> common_pb2.Address:
    """An address of the demo's callers; their zip code is a number."""
    return common_pb2.Address(
        street_address=address.street_address,
        city=address.city,
        state=address.state,
        country=address.country,
        postal_code=str(address.zip_code or ""),
    )


def native_lines(items: Iterable[demo.CartItem]) -> list[common_pb2.Line]:
    """What is in a cart of the demo's callers."""
    return [common_pb2.Line(product_id=item.product_id, quantity=item.quantity) for item in items]


def native_card(card: demo.CreditCardInfo) -> vault_pb2.TokenizeRequest:
    """A card on its way to the vault, and nowhere else."""
    return vault_pb2.TokenizeRequest(
        number=card.credit_card_number,
        security_code=f"{card.credit_card_cvv:03}",  # a number has lost its leading zeros
        expiration_year=card.credit_card_expiration_year,
        expiration_month=card.credit_card_expiration_month,
    )


def order(known: order_pb2.Order, address: demo.Address, tracking_id: str) -> demo.OrderResult:
    """An order of the shop; all amounts are in the currency in which it was paid."""
    return demo.OrderResult(
        order_id=known.order_id,
        shipping_tracking_id=tracking_id,
        shipping_cost=money(known.shipping_cost),
        shipping_address=address,
        items=[
            demo.OrderItem(
                item=demo.CartItem(product_id=line.product_id, quantity=line.quantity),
                cost=money(line.price),
            )
            for line in known.lines
        ],
    )


def native_order(email: str, said: demo.OrderResult) -> order_pb2.Order:
    """What a mail says of an order of the demo's callers. Raises Refused."""
    shipping_cost = from_message("shipping_cost", native_money(said.shipping_cost))
    costs = [
        from_message("cost", native_money(each.cost)).times(each.item.quantity)
        for each in said.items
    ]
    if {each.currency_code for each in costs} - {shipping_cost.currency_code}:
        raise Refused("order", "an order has one currency")
    return order_pb2.Order(
        order_id=said.order_id,
        email=email,
        lines=[
            order_pb2.OrderLine(
                product_id=each.item.product_id,
                quantity=each.item.quantity,
                price=native_money(each.cost),
            )
            for each in said.items
        ],
        shipping_cost=native_money(said.shipping_cost),
        total=as_message(total(shipping_cost.currency_code, [shipping_cost, *costs])),
        address=native_address(said.shipping_address),
        tracking_id=said.shipping_tracking_id,
    )
