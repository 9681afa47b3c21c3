"""The Jinja environment for plain-text messages to customers."""

from jinja2 import Environment, PackageLoader, StrictUndefined

from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.addresses import format_address
from dynamo_shop.domain.money import format_money
from dynamo_shop.domain.order_numbers import derive_order_number


def load_text_templates(folder: str) -> Environment:
    """Load a folder of `dynamo_shop`, with filters for money and orders."""
    templates = Environment(
        loader=PackageLoader("dynamo_shop", folder),
        undefined=StrictUndefined,
        autoescape=False,  # plain text
        auto_reload=False,
    )
    templates.filters["order_number"] = derive_order_number
    templates.filters["money"] = format_money
    templates.filters["destination"] = _describe_destination
    return templates


def _describe_destination(order: Order) -> str:
    option = order.shipping_option_name or order.shipping_option.replace("_", " ")
    lines = [*format_address(order.address), " ".join(order.address.phone.split())]
    if not any(lines):
        return "It goes to the address that we know."
    heading = f"It goes by {option} shipping to:" if option else "It goes to:"
    return "\n    ".join(filter(None, [heading, *lines]))
