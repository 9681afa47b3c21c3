"""The shipping table, edited one rate or zone at a time.

Within a zone, the first matching rate applies, so an edit moves its entry ahead of more general
ones. Zones are listed in the same way.
"""

import math
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any

from starlette.responses import Response

from dynamo_protos.shop.shipping_pb2 import ShippingRate, ShippingRates, ShippingZone
from dynamo_shop.domain.ids import ID_CHARS_MAX, hash_message
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.places import expand_places, find_country, name_place
from dynamo_shop.domain.shipping_names import (
    collect_option_names,
    derive_id,
    find_id,
    format_name,
    name_options,
    name_zones,
)
from dynamo_shop.domain.shipping_zones import list_hidden_zones, match_countries
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.storefront.editing import (
    find_row,
    parse_fields,
    require_money,
    split_list,
    take_edited_row,
)
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.page import declare_staff_page, find_route
from dynamo_shop.gateway.storefront.pages.staff.currencies import GET_SHIPPING_RATES
from dynamo_shop.gateway.storefront.view import View

PUT_SHIPPING_RATES = find_route("PUT /api/admin/shipping/rates")
PATH = "/staff/shipping"
_STANDARD = "standard"


async def show_shipping(view: View) -> Response:
    table = await view.run(GET_SHIPPING_RATES)
    key = view.form["row"] if view.is_submission else view.query.get("edit", "")
    rate, zone = find_row(table.rates, key), find_row(table.zones, key)
    return await view.render(
        "staff/shipping.html",
        table=table,
        key_of=hash_message,
        list_countries=_list_countries,
        matched=match_countries(table.zones),
        hidden=list_hidden_zones(table.zones),
        zones={"": "Everywhere"} | name_zones(table.zones),
        options=name_options(table.rates),
        currency=table.rates[0].cost.currency_code,
        rate=None if rate is None else table.rates[rate],
        zone=None if zone is None else table.zones[zone],
    )


def set_flat_rate(form: Form, table: ShippingRates) -> None:
    """Replace every rate. This is how the table changes its currency."""
    rate = _parse_rate(form, _STANDARD)
    if form["table"] != hash_message(table) and list(table.rates) != [rate]:
        message = "somebody else has changed the rates. Check them before you replace them"
        raise HttpError(409, "EDIT_CONFLICT", message)
    routes = [route for route in table.routes if route.option in ("", _STANDARD)]
    zones = [zone for zone in table.zones if any(zone.name == route.zone for route in routes)]
    table.CopyFrom(
        ShippingRates(zones=zones, rates=[rate], time_zone=table.time_zone, routes=routes)
    )


def save_rate(form: Form, table: ShippingRates) -> None:
    if form["currency_code"] != (code := table.rates[0].cost.currency_code):
        raise invalid({"cost": f"the rates are now in {code}; check the amounts and save again"})
    typed, names = _parse_name(form, "option"), name_options(table.rates)
    rate = _parse_rate(form, find_id(typed, names) or derive_id(typed.lower(), names))
    at = find_row(table.rates, form["row"])
    if rate.option in names and (at is None or table.rates[at].option != rate.option):
        rate.option_name = collect_option_names(table.rates)[rate.option]
    elif typed != format_name(rate.option):
        rate.option_name = typed
    _put_row(form, table.rates, rate, _rank_rate)
    for each in table.rates:
        if each.option == rate.option:
            each.option_name = rate.option_name
    scopes = [_describe_scope(rate) for rate in table.rates]
    if len(set(scopes)) < len(scopes):
        raise invalid({"option": "a rate with this option, zone and weight exists; edit that one"})


def remove_rate(form: Form, table: ShippingRates) -> None:
    if (at := take_edited_row(form, table.rates)) is not None:
        del table.rates[at]


def save_zone(form: Form, table: ShippingRates) -> None:
    countries = [find_country(each) or each for each in split_list(form["countries"])]
    typed, names = _parse_name(form, "name"), name_zones(table.zones)
    id = find_id(typed, names) or derive_id(typed, names)
    zone = ShippingZone(
        name=id,
        display_name="" if typed == format_name(id) else typed,
        inherits=not form["only_own_rates"],
        countries=countries,
        postal_prefixes=split_list(form["postal_prefixes"]),
    )
    at = find_row(table.zones, form["row"])
    old_name = "" if at is None else table.zones[at].name
    if zone.name != old_name and any(z.name == zone.name and z != zone for z in table.zones):
        raise invalid({"name": "another zone has this name"})
    _put_row(
        form,
        table.zones,
        zone,
        lambda each: (not each.postal_prefixes, len(expand_places(each.countries))),
    )
    if old_name and all(each.name != old_name for each in table.zones):
        for user in _list_users(table, old_name):
            user.zone = zone.name


def remove_zone(form: Form, table: ShippingRates) -> None:
    if (at := take_edited_row(form, table.zones)) is not None:
        if _list_users(table, table.zones[at].name):
            raise invalid({"name": "rates or carriers use this zone; remove them first"})
        del table.zones[at]


def set_time_zone(form: Form, table: ShippingRates) -> None:
    if table.time_zone not in (form["shown"], form["time_zone"]):
        raise invalid(
            {"time_zone": "somebody else has changed it. Save again to replace their edit"}
        )
    table.time_zone = form["time_zone"]


async def _edit(change: Callable[[Form, ShippingRates], None], notice: str, view: View) -> Response:
    table = await view.run(GET_SHIPPING_RATES)
    expected = hash_message(table)
    change(view.form, table)
    await view.run(PUT_SHIPPING_RATES, **to_json(table) | {"expected_sha256": expected})
    view.visit.gateway.time_zone.invalidate()
    return view.redirect(PATH, notice)


def _put_row(form: Form, rows: Any, row: Any, rank: Callable[[Any], Any]) -> None:
    """Add or replace a row of a repeated field. A lower rank is more specific."""
    if row in list(rows) and find_row(rows, form["row"]) is None:  # a repeated submission
        return
    if (at := take_edited_row(form, rows)) is not None and rank(rows[at]) == rank(row):
        rows[at].CopyFrom(row)
        return
    others = [deepcopy(each) for index, each in enumerate(rows) if index != at]
    at = next((index for index, each in enumerate(others) if rank(each) > rank(row)), len(others))
    del rows[:]
    rows.extend([*others[:at], row, *others[at:]])


def _rank_rate(rate: ShippingRate) -> tuple[str, bool, bool, float]:
    return rate.option, not rate.members_only, not rate.zone, rate.max_weight_grams or math.inf


def _describe_scope(rate: ShippingRate) -> tuple[object, ...]:
    """A same-day rate stops matching at its cut-off, so another may follow it."""
    return *_rank_rate(rate), rate.zone, "" if rate.max_days else rate.cutoff


def _parse_rate(form: Form, option: str) -> ShippingRate:
    code = form["currency_code"]
    values = parse_fields(
        {
            "cost": partial(require_money, form, code),
            "cost_per_kg": lambda name: form.parse_money(name, code) or {"amount": "0"},
            "max_weight_grams": partial(form.parse_integer, default=0),
            "min_days": form.parse_integer,
            "max_days": form.parse_integer,
        }
    )
    for name in ("cost", "cost_per_kg"):
        values[name] = as_message(Money.of(code, values[name]["amount"]))
    values |= form.pick("zone", "cutoff")
    return ShippingRate(option=option, members_only=bool(form["members_only"]), **values)


def _list_users(table: ShippingRates, zone: str) -> list[Any]:
    users: list[Any] = [*table.rates, *table.routes]
    return [each for each in users if each.zone == zone]


def _list_countries(zone: ShippingZone) -> str:
    return ", ".join(map(name_place, zone.countries))


def _parse_name(form: Form, field: str) -> str:
    name = " ".join(form[field].split())
    if not 1 <= len(name) <= ID_CHARS_MAX:
        raise invalid({field: f"enter a name of up to {ID_CHARS_MAX} characters"})
    return name


_EDITS = {
    "flat": (set_flat_rate, "saved"),
    "rates": (save_rate, "saved"),
    "rates/delete": (remove_rate, "removed"),
    "zones": (save_zone, "saved"),
    "zones/delete": (remove_zone, "removed"),
    "time-zone": (set_time_zone, "saved"),
}
PAGES = (
    declare_staff_page(f"GET {PATH}", show_shipping),
    *(
        declare_staff_page(f"POST {PATH}/{path}", partial(_edit, *edit), show_shipping)
        for path, edit in _EDITS.items()
    ),
)
