"""Convert between a stored product and the texts of its editor."""

import hashlib
import re
import unicodedata
from collections.abc import Collection
from datetime import tzinfo
from functools import partial
from typing import Any

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.domain.json_messages import format_amount, to_json
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.products.categories import (
    CATEGORIES_MAX,
    count_categories,
    format_categories,
    split_categories,
)
from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.storefront.editing import Values, parse_fields, require_money
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.moments import format_moment, parse_moment
from dynamo_shop.gateway.storefront.tiles import is_below

PRICE_FIELDS = ("currency_code", "price", "sale_price", "sale_start", "sale_end")
"""Together they set the product's price, its regular price and its schedule."""
DETAILS = (
    *("name", "description", "brand", "picture", "categories"),
    *("attributes", "weight_grams", "featured", "media"),
)
"""These have the name of the product's field."""
LIST_LENGTH = 32
"""The catalog's limit for categories and for attributes."""


def read_values(stored: StoredProduct, on_hand: int | None, zone: tzinfo) -> Values:
    product = stored.product
    attributes = (f"{name}: {text}" for name, text in sorted(product.attributes.items()))
    return Values(
        {
            "name": _as_line(product.name),
            "description": product.description,
            "brand": _as_line(product.brand),
            "picture": _as_line(product.picture),
            "categories": _as_line(format_categories(product.categories)),
            "attributes": "\n".join(attributes),
            "weight_grams": str(product.weight_grams or ""),
            "featured": "on" if product.featured else "",
            "media": " ".join(each.media_id for each in product.media),
            "stock": "" if on_hand is None else str(on_hand),
        }
        | _read_prices(stored, zone)
    )


def parse_changes(
    form: Form, names: Collection[str], base: Product, now_ms: int, zone: tzinfo
) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Return the product fields that `names` change, and the scheduled prices, as JSON values.

    The fields include `stock`. Raises HttpError with every field at fault.
    """
    parsers: dict[str, Any] = {
        "name": partial(_parse_name, form),
        "categories": partial(_parse_categories, form),
        "attributes": partial(_parse_attributes, form, base),
        "weight_grams": partial(_parse_count, form),
        "stock": partial(_parse_count, form),
        "featured": lambda name: bool(form[name]),
        "media": partial(_parse_media, form, base),
        "price": lambda _: _parse_prices(form, now_ms, zone),
    }
    wanted = {"price" if name in PRICE_FIELDS else name for name in names}
    changes = parse_fields({name: parsers.get(name, form.__getitem__) for name in sorted(wanted)})
    prices, schedule = changes.pop("price", ({}, []))
    return changes | prices, schedule


def derive_id(name: str, key: str) -> str:
    """Return a readable id. The form's key makes it unique, and equal for a repeated submission."""
    letters = unicodedata.normalize("NFKD", name.lower()).encode("ascii", "ignore").decode()
    words = "-".join(re.findall("[a-z0-9]+", letters))[:40].strip("-") or "product"
    return f"{words}-{hashlib.sha256(key.encode(errors='replace')).hexdigest()[:5]}"


def _read_prices(stored: StoredProduct, zone: tzinfo) -> dict[str, str]:
    product, pending = stored.product, list(stored.scheduled_prices)
    regular = product.price
    for price in (product.regular_price, *(each.price for each in pending)):
        regular = price if is_below(regular, price) else regular
    sale, start_ms = product.price, 0
    if sale == regular and pending:
        first = pending.pop(0)
        sale, start_ms = first.price, first.at_ms
    is_sale = sale != regular
    return {
        "currency_code": regular.currency_code,
        "price": format_amount(regular) if regular.currency_code else "",
        "sale_price": format_amount(sale) if is_sale else "",
        "sale_start": format_moment(start_ms if is_sale else 0, zone),
        "sale_end": format_moment(pending[0].at_ms if is_sale and pending else 0, zone),
    }


def _parse_prices(
    form: Form, now_ms: int, zone: tzinfo
) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    code = form["currency_code"]
    regular, sale, start_ms, end_ms = parse_fields(
        {
            "price": partial(require_money, form, code),
            "sale_price": partial(form.parse_money, currency_code=code),
            "sale_start": partial(parse_moment, form, zone),
            "sale_end": partial(parse_moment, form, zone),
        }
    ).values()
    regular, sale = _pad(regular), sale and _pad(sale)
    if sale is None:
        if start_ms or end_ms:
            raise invalid({"sale_price": "enter a sale price, or clear the sale's dates"})
        return {"price": regular, "regular_price": None}, []
    if not 0 < Money.of(code, sale["amount"]).nanos < Money.of(code, regular["amount"]).nanos:
        raise invalid({"sale_price": "the sale price must be above 0 and below the price"})
    if end_ms is not None and end_ms <= max(now_ms, start_ms or 0):
        raise invalid({"sale_end": "the sale must end in the future, and after it starts"})
    is_running = (start_ms or 0) <= now_ms
    schedule = [] if is_running else [{"at_ms": start_ms, "price": sale}]
    schedule += [{"at_ms": end_ms, "price": regular}] if end_ms else []
    return {"price": sale if is_running else regular, "regular_price": regular}, schedule


def _pad(money: dict[str, str]) -> dict[str, str]:
    """Give the amount the decimals of a stored one, so that the two compare equal."""
    return to_json(as_message(Money.of(money["currency_code"], money["amount"])))


def _parse_name(form: Form, name: str) -> str:
    if not form[name]:
        raise invalid({name: "enter the product's name"})
    return " ".join(form[name].split())


def _parse_count(form: Form, name: str) -> int:
    if (count := form.parse_integer(name, default=0)) < 0:
        raise invalid({name: "enter 0 or more"})
    return count


def _parse_attributes(form: Form, base: Product, name: str) -> dict[str, str]:
    """New names are in lower case, as imported ones are, so that `Size` and `size` are one."""
    known = {key.lower(): key for key in base.attributes}
    attributes: dict[str, str] = {}
    for line in _limit(name, [line for line in form[name].split("\n") if line.strip()]):
        key, _, text = map(str.strip, line.partition(":"))
        key = key if key in base.attributes else known.get(key.lower(), key.lower())
        if not key or not text or key in attributes:
            raise invalid({name: 'write each option once, on its own line, as in "size: M"'})
        attributes[key] = text
    return attributes


def _parse_media(form: Form, base: Product, name: str) -> list[dict[str, Any]]:
    """Files that the product already has keep their role and text."""
    known = {each.media_id: to_json(each) for each in base.media}
    return [
        known.get(id, {"media_id": id, "role": "image", "alt_text": ""})
        for id in form[name].split()
    ]


def _parse_categories(form: Form, name: str) -> list[str]:
    categories = split_categories(form[name])
    if count_categories(categories) > CATEGORIES_MAX:
        raise invalid({name: f"enter at most {CATEGORIES_MAX}"})
    return categories


def _limit(name: str, entries: list[str]) -> list[str]:
    if len(entries) > LIST_LENGTH:
        raise invalid({name: f"enter at most {LIST_LENGTH}"})
    return entries


def _as_line(text: str) -> str:
    """Browsers remove line breaks from a text input."""
    return re.sub("[\r\n]+", " ", text)
