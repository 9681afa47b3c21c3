"""Dates and times in staff forms, which are in the shop's time zone."""

from datetime import datetime, tzinfo

from dynamo_shop.domain.time_zones import convert_time, parse_time_zone
from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.gateway.visit import TIMEOUT_MS
from dynamo_shop.runtime.clients.time_zone import load_time_zone
from dynamo_shop.runtime.traffic import TRAFFIC

_FORMAT = "%Y-%m-%dT%H:%M"


async def choose_time_zone(view: View) -> tzinfo:
    """Return the zone that a submitted form showed, or else the shop's. Raises ShopError."""
    if shown := view.form["time_zone"]:
        return parse_time_zone(shown)
    return await load_time_zone(view.visit.gateway.peers, TIMEOUT_MS[TRAFFIC.get()])


def parse_moment(form: Form, zone: tzinfo, name: str) -> int | None:
    """Return Unix ms. A time that occurs twice means the first. Raises HttpError."""
    if not form[name]:
        return None
    try:
        typed = datetime.strptime(form[name].replace(" ", "T"), _FORMAT)
    except ValueError:
        raise invalid({name: "enter a date and time such as 2030-01-31 18:00"}) from None
    moment = typed.replace(tzinfo=zone)
    if moment.timestamp() > moment.replace(fold=1).timestamp():
        raise invalid({name: f"the clocks skip this time in '{zone}'; choose another"})
    return round(moment.timestamp() * 1000)


def format_moment(at_ms: int, zone: tzinfo) -> str:
    if at_ms <= 0:
        return ""
    return convert_time(at_ms, zone).strftime(_FORMAT)
