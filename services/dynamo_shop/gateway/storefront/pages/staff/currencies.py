"""The shop's currency, the others on offer, and their exchange rates."""

import asyncio
import base64
from collections.abc import Callable
from datetime import date, timedelta
from functools import partial
from typing import Any

from babel.numbers import get_currency_name
from starlette.responses import Response

from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.money import DECIMALS
from dynamo_shop.domain.time_zones import find_date
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.currency import (
    GET_SETTINGS,
    IMPORT_ECB_RATES,
    PUT_SETTINGS,
    list_unchargeable,
)
from dynamo_shop.gateway.storefront.editing import check_unchanged
from dynamo_shop.gateway.storefront.moments import choose_time_zone
from dynamo_shop.gateway.storefront.page import declare_staff_page, find_route
from dynamo_shop.gateway.storefront.pages.staff.promotions import LIST_PROMOTIONS
from dynamo_shop.gateway.storefront.rendering import LOCALE
from dynamo_shop.gateway.storefront.view import View

GET_SHIPPING_RATES = find_route("GET /api/admin/shipping/rates")
PATH = "/staff/currencies"

_NAMES = {code: f"{code} · {get_currency_name(code, locale=LOCALE)}" for code in sorted(DECIMALS)}


async def show_currencies(view: View) -> Response:
    settings, used = await asyncio.gather(view.run(GET_SETTINGS), _find_used_currencies(view))
    listed, age = view.shared.currencies, timedelta(days=settings.max_rate_age_days)
    usable = set(listed.known_currency_codes) - set(listed.stale_currency_codes)
    offered = settings.offered_currency_codes
    return await view.render(
        "staff/currencies.html",
        settings=settings,
        rates=sorted(settings.rates, key=lambda each: each.currency_code not in offered),
        last_days={r.currency_code: date.fromisoformat(r.date) + age for r in settings.rates},
        names=_NAMES,
        unchargeable=list_unchargeable(view.visit, settings),
        unusable={what: codes - usable for what, codes in used.items() if codes - usable},
    )


async def choose_shop_currency(view: View) -> Response:
    """Rates are relative to the shop's currency, so a new one starts without any."""
    code, days = view.form["shop_currency_code"], view.form.parse_integer("max_rate_age_days", 0)

    def change(settings: dict[str, Any]) -> None:
        stored_days = str(settings["max_rate_age_days"] or view.form["shown"])
        check_unchanged("max_rate_age_days", view.form["shown"], stored_days, str(days))
        if code != settings["shop_currency_code"]:
            settings.update(rates=[], offered_currency_codes=[])
        settings.update(shop_currency_code=code, max_rate_age_days=days)

    return await _edit(view, change)


async def save_rate(view: View) -> Response:
    code = view.params.get("currency_code") or view.form["currency_code"]
    zone = await view.attempt(choose_time_zone(view))
    today = find_date(view.visit.gateway.wall_ms(), zone) if zone else ""

    def change(settings: dict[str, Any]) -> None:
        form = view.form
        typed = form["rate"] if form["rate"] == form["shown"] else form.read_decimal("rate")
        rate = {"currency_code": code, "rate": typed, "date": today}
        old = next((each for each in settings["rates"] if each["currency_code"] == code), None)
        if old:
            check_unchanged("rate", form["shown"], old["rate"], typed)
        if old and old["rate"] == rate["rate"] and not view.form["renew"]:
            rate = old  # offering a currency must not make its old rate look current
        _drop(code, settings)
        settings["rates"].append(rate)
        settings["offered_currency_codes"] += [code] if view.form["offered"] else []

    return await _edit(view, change)


async def remove_rate(view: View) -> Response:
    return await _edit(view, partial(_drop, view.params["currency_code"]))


async def import_rates(view: View) -> Response:
    if not (file := view.form.files.get("file")):
        raise invalid({"file": "choose the file that you downloaded from the ECB"})
    await view.run(IMPORT_ECB_RATES, file=base64.urlsafe_b64encode(file).decode())
    view.visit.gateway.currencies.invalidate()
    return view.redirect(PATH, "rates")


async def _edit(view: View, change: Callable[[dict[str, Any]], None]) -> Response:
    settings = to_json(await view.run(GET_SETTINGS))
    if view.form["base"] != settings["shop_currency_code"]:
        raise HttpError(409, "VERSION_CHANGED", "the shop's currency has changed")
    change(settings)
    await view.run(PUT_SETTINGS, **settings)
    view.visit.gateway.currencies.invalidate()
    return view.redirect(PATH, "saved")


def _drop(code: str, settings: dict[str, Any]) -> None:
    settings["rates"] = [each for each in settings["rates"] if each["currency_code"] != code]
    settings["offered_currency_codes"] = sorted(set(settings["offered_currency_codes"]) - {code})


async def _find_used_currencies(view: View) -> dict[str, set[str]]:
    """Return the currencies that each kind of price is set in, as far as the services answer."""
    shipping, promotions, index = await asyncio.gather(
        view.attempt(view.run(GET_SHIPPING_RATES)),
        view.attempt(view.run(LIST_PROMOTIONS)),
        view.attempt(view.visit.call("search.GetIndexStatus")),
    )
    amounts = [
        amount
        for each in (promotions.promotions if promotions else ())
        for amount in (each.amount, each.min_subtotal)
    ]
    return {
        "shipping": {rate.cost.currency_code for rate in shipping.rates} if shipping else set(),
        "products": set(index.currency_codes) if index else set(),
        "promotions": {amount.currency_code for amount in amounts} - {""},
    }


_Form = partial(declare_staff_page, form_page=show_currencies)
PAGES = (
    declare_staff_page(f"GET {PATH}", show_currencies),
    _Form(f"POST {PATH}", choose_shop_currency),
    _Form(f"POST {PATH}/ecb", import_rates)._replace(files=1),
    _Form(f"POST {PATH}/rates", save_rate),
    _Form(f"POST {PATH}/rates/{{currency_code}}", save_rate),
    _Form(f"POST {PATH}/rates/{{currency_code}}/delete", remove_rate),
)
