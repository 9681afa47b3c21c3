"""The templates, their filters and the static files."""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from functools import cache, lru_cache
from importlib.resources import files
from typing import Any, NamedTuple
from urllib.parse import quote

import jinja2
from babel.numbers import format_currency
from markupsafe import Markup

from dynamo_protos.shop import common_pb2
from dynamo_protos.shop.order_pb2 import OrderReturn
from dynamo_shop.domain.addresses import format_address
from dynamo_shop.domain.json_messages import format_amount, get_enum_names
from dynamo_shop.domain.money import NANOS, Money, as_message, from_message, total
from dynamo_shop.domain.order_accounts import find_hold, owed_total
from dynamo_shop.domain.orders import is_only_packed, items_total, owed_for
from dynamo_shop.domain.places import list_country_names, name_country
from dynamo_shop.domain.shipping_names import format_name
from dynamo_shop.domain.time_zones import convert_time, format_document_date, format_time
from dynamo_shop.gateway.storefront.artwork import (
    Artwork,
    choose_artwork,
    find_picture,
    link_thumbnail,
)
from dynamo_shop.gateway.storefront.variants import name_group
from dynamo_shop.gateway.storefront.wording import explain

LOCALE = "en_US"

_MEDIA_TYPES = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


class StaticFile(NamedTuple):
    content: bytes
    media_type: str
    version: str


@cache
def load_static_files() -> dict[str, StaticFile]:
    found = {}
    for file in files(__package__).joinpath("static").iterdir():
        if media_type := _MEDIA_TYPES.get(file.name.rpartition(".")[2]):
            content = file.read_bytes()
            version = hashlib.sha256(content).hexdigest()[:10]
            found[file.name] = StaticFile(content, media_type, version)
    return found


@cache
def load_templates() -> jinja2.Environment:
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader(__package__),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "address_lines": format_address,
        "amount": format_amount,
        "country": name_country,
        "day": lambda text: f"{date.fromisoformat(text):%a %-d %b}",
        "document_date": format_document_date,
        "drawing": lambda name, categories: _render_drawing(choose_artwork(name, categories)),
        "enum": _get_enum_name,
        "explain": explain,
        "group_name": name_group,
        "label": _format_label,
        "local": convert_time,
        "money": format_money,
        "named": format_name,
        "number": "{:,}".format,
        "options": _render_options,
        "owed": _add_owed,
        "hold": find_hold,
        "owed_total": lambda order: as_message(owed_total(order)),
        "picture": find_picture,
        "segment": lambda text: quote(text, safe=""),
        "subtotal": _add_lines,
        "thumbnail": link_thumbnail,
        "time": format_time,
        "times": lambda money, count: as_message(from_message("price", money).times(count)),
    }
    environment.globals |= {
        "countries": list_country_names(),
        "static": {
            name: f"/static/{name}?v={file.version}" for name, file in load_static_files().items()
        },
    }
    environment.tests["only_packed"] = is_only_packed
    environment.tests["zero"] = lambda money: not (money.units or money.nanos)
    return environment


def format_money(money: common_pb2.Money) -> str:
    """Format with the currency's symbol and decimals, and never round."""
    return _format_nanos(money.currency_code, money.units * NANOS + money.nanos)


@lru_cache(maxsize=4096)
def _format_nanos(currency_code: str, nanos: int) -> str:
    amount = Money(currency_code, nanos).amount
    text = format_currency(amount, currency_code, locale=LOCALE, decimal_quantization=False)
    return text.replace(currency_code, f"{currency_code}\N{NO-BREAK SPACE}")


@cache
def _render_drawing(artwork: Artwork) -> Markup:
    """Not a macro, because a page has dozens and there are only a few hundred combinations."""
    return Markup(
        '<span class="art {0.tone} {0.shape}"><svg viewBox="0 0 64 64" aria-hidden="true">'
        '<use href="/static/drawings.svg?v={1.version}#{0.drawing}"/></svg></span>'
    ).format(artwork, load_static_files()["drawings.svg"])


def _render_options(options: Mapping[str, str] | Iterable[str], chosen: str) -> Markup:
    labels = options if isinstance(options, Mapping) else {each: each for each in options}
    return _render_option_pairs(tuple(labels.items()), chosen if chosen in labels else "")


@lru_cache(maxsize=256)
def _render_option_pairs(pairs: tuple[tuple[str, str], ...], chosen: str) -> Markup:
    option = Markup('<option value="{}"{}>{}</option>')
    return Markup().join(
        option.format(value, " selected" if value == chosen else "", label)
        for value, label in pairs
    )


def _add_lines(priced: Any) -> common_pb2.Money:
    return as_message(items_total(priced))


def _add_owed(returns: Sequence[OrderReturn]) -> common_pb2.Money:
    return as_message(total(returns[0].refund.currency_code, map(owed_for, returns)))


def _format_label(name: str) -> str:
    return name[:1].upper() + name[1:].replace("_", " ")


def _get_enum_name(message: Any, field: str) -> str:
    names = get_enum_names(message.DESCRIPTOR.fields_by_name[field].enum_type)
    return names.get(getattr(message, field), names[0])
