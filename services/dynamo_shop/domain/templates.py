"""The Jinja environment for plain-text messages to customers."""

from jinja2 import Environment, PackageLoader, StrictUndefined

from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.money import DECIMALS, from_message


def load_text_templates(folder: str) -> Environment:
    """Load the templates in a folder of `dynamo_shop`. They have the filter `money`."""
    templates = Environment(
        loader=PackageLoader("dynamo_shop", folder),
        undefined=StrictUndefined,
        autoescape=False,  # plain text
        auto_reload=False,
    )
    templates.filters["money"] = _format_money
    return templates


def _format_money(proto: common_pb2.Money) -> str:
    money = from_message("money", proto)
    return f"{money.amount:,.{DECIMALS.get(money.currency_code, 2)}f} {money.currency_code}"
