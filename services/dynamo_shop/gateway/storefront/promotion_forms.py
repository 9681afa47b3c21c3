"""Convert between a promotion and the fields of its form, which have the API's names."""

import re
from collections.abc import Callable, Collection, Mapping
from datetime import tzinfo
from functools import partial
from typing import Any

from dynamo_protos.shop.pricing_pb2 import Promotion
from dynamo_shop.domain.json_messages import format_amount, to_json
from dynamo_shop.domain.places import find_country, name_place
from dynamo_shop.domain.products.categories import join_conditions
from dynamo_shop.domain.shipping_names import find_id
from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.storefront.editing import Values, parse_fields, split_list
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.moments import format_moment, parse_moment

LABELS = {
    "name": "Name",
    "code": "Code",
    "kind": "Benefit",
    "percent": "Percent off",
    "amount": "Amount off",
    "buy_quantity": "Units to buy",
    "free_quantity": "Free units",
    "covers": "Free shipping covers",
    "min_subtotal": "Minimum spend",
    "categories": "Categories",
    "countries": "Countries",
    "shipping_options": "Shipping options",
    "starts_ms": "Starts",
    "ends_ms": "Ends",
    "max_redemptions": "Uses in all",
    "max_per_user": "Uses per customer",
}
BENEFITS = {
    "percentage": "Percentage off",
    "amount": "Amount off",
    "free_shipping": "Free shipping",
    "buy_x_get_y": "Buy some, get some free",
}
_BENEFIT_OF_FIELD = {
    "percent": "percentage",
    "amount": "amount",
    "buy_quantity": "buy_x_get_y",
    "free_quantity": "buy_x_get_y",
}
_COUNTS = ("buy_quantity", "free_quantity", "max_redemptions", "max_per_user")
_AMOUNTS, _MOMENTS = ("amount", "min_subtotal"), ("starts_ms", "ends_ms")
_ANY_RATE = "any"


def describe_promotion(promotion: Promotion, zone: tzinfo) -> Values:
    kind = to_json(promotion)["kind"] if promotion.kind else "percentage"
    covers_any = kind == "free_shipping" and not promotion.up_to_standard_rate
    amounts = {name: getattr(promotion, name) for name in _AMOUNTS}
    return Values(
        {
            "name": promotion.name,
            "code": promotion.code,
            "kind": kind,
            "percent": promotion.percent,
            "covers": _ANY_RATE if covers_any else "",
            "categories": join_conditions(promotion.categories),
            "countries": ", ".join(map(name_place, promotion.countries)),
            "shipping_options": ", ".join(promotion.shipping_options),
            **{name: format_amount(v) if v.currency_code else "" for name, v in amounts.items()},
            **{name: str(getattr(promotion, name) or "") for name in _COUNTS},
            **{name: format_moment(getattr(promotion, name), zone) for name in _MOMENTS},
        }
    )


def parse_promotion(
    form: Form,
    changed: Collection[str],
    currencies: Mapping[str, str],
    options: Mapping[str, str],
    zone: tzinfo,
) -> dict[str, Any]:
    """Return the changed fields as JSON, except the categories. Raises HttpError.

    The other fields keep their exact values.
    """
    _check_benefit(form)
    parsers: dict[str, Callable[[str], Any]] = {
        **dict.fromkeys(("name", "code", "kind"), form.__getitem__),
        **dict.fromkeys(_AMOUNTS, lambda name: form.parse_money(name, currencies[name])),
        **dict.fromkeys(_COUNTS, partial(_parse_count, form)),
        **dict.fromkeys(_MOMENTS, lambda name: parse_moment(form, zone, name) or 0),
        "percent": form.read_percent,
        "countries": lambda name: [find_country(each) or each for each in split_list(form[name])],
        "shipping_options": partial(_parse_options, form, options),
    }
    fields = parse_fields({name: parse for name, parse in parsers.items() if name in changed})
    start_ms, end_ms = (parse_moment(form, zone, name) for name in _MOMENTS)
    if fields.keys() & _MOMENTS and end_ms is not None and end_ms <= (start_ms or 0):
        raise invalid({"ends_ms": "the promotion must end after it starts"})
    is_limited = form["kind"] == "free_shipping" and form["covers"] != _ANY_RATE
    return fields | {"up_to_standard_rate": is_limited}


def reword_problems(problems: Mapping[str, str]) -> dict[str, str]:
    """Replace the API's name of each field with its label."""
    reworded = {}
    for path, problem in problems.items():
        name = path.partition(".")[0]
        reworded[name] = re.sub(f"^{re.escape(path)} ", f"{LABELS.get(name, name)} ", problem)
    return reworded


def _check_benefit(form: Form) -> None:
    if (kind := form["kind"]) not in BENEFITS:
        raise invalid({"kind": "choose a benefit"})
    problems, benefit = {}, f'the benefit "{BENEFITS[kind]}"'
    for name, owner in _BENEFIT_OF_FIELD.items():
        if owner == kind and not form.read_percent(name).strip("0."):
            problems[name] = f'{benefit} needs a number above 0 in "{LABELS[name]}"'
        elif owner != kind and form[name]:
            problems[name] = f'{benefit} does not use "{LABELS[name]}"; clear it'
    if form["covers"] and kind != "free_shipping":
        problems["covers"] = f"{benefit} does not cover shipping; choose the standard rate"
    if problems:
        raise invalid(problems)


def _parse_count(form: Form, name: str) -> int:
    """Refuse 0, which the API reads as no limit."""
    if (count := form.parse_integer(name, default=0)) < 1 and form[name]:
        raise invalid({name: f"{LABELS[name]} must be at least 1, or empty"})
    return count


def _parse_options(form: Form, options: Mapping[str, str], name: str) -> list[str]:
    """Accept ids and names. `options` has the names by id."""
    chosen = []
    for typed in split_list(form[name]):
        option = find_id(typed, options)
        if option is None:
            known = ", ".join(each if "," not in each else id for id, each in options.items())
            raise invalid({name: f"there is no shipping option {typed[:64]!r}; use {known}"})
        chosen.append(option)
    return chosen
