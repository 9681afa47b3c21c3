"""KPIs, stuck purchases, dead letters and run-time settings."""

import asyncio
from functools import partial

from starlette.responses import Response

from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.analytics import GET_KPIS
from dynamo_shop.gateway.routes.config import GET_CONFIG, SET_SETTING
from dynamo_shop.gateway.routes.events import LIST_DEAD_LETTERS, REDRIVE
from dynamo_shop.gateway.routes.payment import (
    CLOSE_DISCREPANCY,
    GET_RECONCILIATION,
    LIST_FAILED_REFUNDS,
    RETRY_FAILED_REFUND,
    SETTLE_FAILED_REFUND,
)
from dynamo_shop.gateway.routes.sagas import CLOSE, LIST_STUCK, PARK, RETRY
from dynamo_shop.gateway.storefront.editing import check_unchanged
from dynamo_shop.gateway.storefront.page import build_action, declare_staff_page
from dynamo_shop.gateway.storefront.view import View

WINDOWS = {"15": "15 minutes", "60": "1 hour", "180": "3 hours"}


async def show_kpis(view: View) -> Response:
    minutes = view.query["minutes"] if view.query.get("minutes") in WINDOWS else "60"
    kpis, restore = await asyncio.gather(
        view.attempt(view.run(GET_KPIS, minutes=int(minutes))),
        view.attempt(view.run(GET_RECONCILIATION)),
    )
    return await view.render(
        "staff/kpis.html", kpis=kpis, restore=restore, minutes=minutes, windows=WINDOWS
    )


async def show_stuck(view: View) -> Response:
    routes = {
        "sagas": LIST_STUCK,
        "letters": LIST_DEAD_LETTERS,
        "refunds": LIST_FAILED_REFUNDS,
        "restore": GET_RECONCILIATION,
    }
    calls = (view.run(route, page_token=view.query.get(name, "")) for name, route in routes.items())
    pages = await asyncio.gather(*map(view.attempt, calls))
    return await view.render_dated("staff/stuck.html", **dict(zip(routes, pages, strict=True)))


async def retry_failed_refund(view: View) -> Response:
    if (await view.run(RETRY_FAILED_REFUND, **view.params)).state == "owed":
        raise HttpError(409, "REFUND_FAILED", "the bank declined the refund again")
    return view.redirect(view.here, "refunded")


async def show_settings(view: View) -> Response:
    return await view.render("staff/settings.html", config=await view.run(GET_CONFIG))


async def save_setting(view: View) -> Response:
    form, config = view.form, await view.run(GET_CONFIG)
    value = form.read_decimal("value")
    for each in config.settings:
        if each.name == view.params["name"]:
            check_unchanged("value", form["shown"], each.value, value)
    await view.run(SET_SETTING, **view.params, value=value, expected_version=config.version)
    return view.redirect(view.here, "saved")


_Stuck = partial(declare_staff_page, form_page=show_stuck)
PAGES = (
    declare_staff_page("GET /staff", show_kpis),
    declare_staff_page("GET /staff/stuck", show_stuck),
    _Stuck("POST /staff/sagas/{order_id}/retry", build_action(RETRY, "done")),
    _Stuck("POST /staff/sagas/{order_id}/park", build_action(PARK, "done", "note")),
    _Stuck("POST /staff/sagas/{order_id}/close", build_action(CLOSE, "done", "note")),
    _Stuck("POST /staff/failed-refunds/{refund_id}/retry", retry_failed_refund),
    _Stuck(
        "POST /staff/failed-refunds/{refund_id}/settle",
        build_action(SETTLE_FAILED_REFUND, "done", "note"),
    ),
    _Stuck("POST /staff/reconciliation/{reference}/close", build_action(CLOSE_DISCREPANCY, "done")),
    _Stuck("POST /staff/dead-letters", build_action(REDRIVE, "done", "queue", "message_id")),
    declare_staff_page("GET /staff/settings", show_settings),
    declare_staff_page("POST /staff/settings/{name}", save_setting, show_settings),
)
