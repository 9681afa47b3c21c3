"""The Jinja environment for plain-text messages to customers."""

from jinja2 import Environment, PackageLoader, StrictUndefined

from dynamo_shop.domain.money import format_money


def load_text_templates(folder: str) -> Environment:
    """Load the templates in a folder of `dynamo_shop`. They have the filter `money`."""
    templates = Environment(
        loader=PackageLoader("dynamo_shop", folder),
        undefined=StrictUndefined,
        autoescape=False,  # plain text
        auto_reload=False,
    )
    templates.filters["money"] = format_money
    return templates
