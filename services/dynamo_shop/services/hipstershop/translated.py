"""Convert messages between the Online Boutique (demo) API and `shop.v1` (native)."""

import hashlib
from collections.abc import Iterable

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop import catalog_pb2, common_pb2, order_pb2, vault_pb2
from dynamo_shop.domain.countries import load_rules
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message, total
from dynamo_shop.domain.places import find_country
from dynamo_shop.domain.products.categories import drop_paths


def to_native_id(user_id: str) -> str:
    """Return the user id, hashed if it is not a valid shop id."""
    try:
        check_id("user_id", user_id)
    except InvalidArgument:
        return f"u{hashlib.sha256(user_id.encode()).hexdigest()[:32]}"
    return user_id


def to_demo_money(amount: common_pb2.Money) -> demo.Money:
    return demo.Money(currency_code=amount.currency_code, units=amount.units, nanos=amount.nanos)


def to_native_money(amount: demo.Money) -> common_pb2.Money:
    return common_pb2.Money(
        currency_code=amount.currency_code, units=amount.units, nanos=amount.nanos
    )


def to_demo_product(native: catalog_pb2.Product) -> demo.Product:
    return demo.Product(
        id=native.product_id,
        name=native.name,
        description=native.description,
        picture=native.picture,
        price_usd=to_demo_money(native.price),
        categories=drop_paths(native.categories),
    )


def to_native_address(address: demo.Address) -> common_pb2.Address:
    """The integer field drops the leading zeros of a postal code, so restore them."""
    examples = load_rules(find_country(address.country)).postal_examples
    digits = len(examples[0]) if examples and examples[0].isdigit() else 0
    return common_pb2.Address(
        street_address=address.street_address,
        city=address.city,
        state=address.state,
        country=address.country,
        postal_code=str(address.zip_code).zfill(digits) if address.zip_code else "",
    )


def to_native_lines(items: Iterable[demo.CartItem]) -> list[common_pb2.Line]:
    return [common_pb2.Line(product_id=item.product_id, quantity=item.quantity) for item in items]


def to_native_card(card: demo.CreditCardInfo) -> vault_pb2.TokenizeRequest:
    """Build a request that must be sent only to the vault."""
    return vault_pb2.TokenizeRequest(
        number=card.credit_card_number,
        security_code=f"{card.credit_card_cvv:03}",  # the integer field drops leading zeros
        expiration_year=card.credit_card_expiration_year,
        expiration_month=card.credit_card_expiration_month,
    )


def to_demo_order(
    native: order_pb2.Order, address: demo.Address, tracking_id: str
) -> demo.OrderResult:
    """All amounts are in the currency of the payment."""
    return demo.OrderResult(
        order_id=native.order_id,
        shipping_tracking_id=tracking_id,
        shipping_cost=to_demo_money(native.shipping_cost),
        shipping_address=address,
        items=[
            demo.OrderItem(
                item=demo.CartItem(product_id=line.product_id, quantity=line.quantity),
                cost=to_demo_money(line.price),
            )
            for line in native.lines
        ],
    )


def to_native_order(email: str, result: demo.OrderResult) -> order_pb2.Order:
    """Convert the fields that a confirmation email needs. Raises InvalidArgument."""
    shipping_cost = from_message("shipping_cost", to_native_money(result.shipping_cost))
    costs = [
        from_message("cost", to_native_money(each.cost)).times(each.item.quantity)
        for each in result.items
    ]
    if {each.currency_code for each in costs} - {shipping_cost.currency_code}:
        raise InvalidArgument("order", "all amounts in an order must use one currency")
    return order_pb2.Order(
        order_id=result.order_id,
        email=email,
        lines=[
            order_pb2.OrderLine(
                product_id=each.item.product_id,
                quantity=each.item.quantity,
                price=to_native_money(each.cost),
            )
            for each in result.items
        ],
        shipping_cost=to_native_money(result.shipping_cost),
        total=as_message(total(shipping_cost.currency_code, [shipping_cost, *costs])),
        address=to_native_address(result.shipping_address),
        tracking_id=result.shipping_tracking_id,
    )
