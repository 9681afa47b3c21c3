"""The list of promotions and their editor."""

import asyncio
from copy import copy
from datetime import tzinfo

from starlette.responses import Response

from dynamo_protos.shop.pricing_pb2 import Promotion, PromotionList
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.orders import REDEMPTIONS_MAX
from dynamo_shop.domain.places import expand_places
from dynamo_shop.domain.shipping_names import name_options
from dynamo_shop.gateway.errors import HttpError, not_found
from dynamo_shop.gateway.storefront.coverage import measure_coverage, parse_conditions
from dynamo_shop.gateway.storefront.editing import merge_edits
from dynamo_shop.gateway.storefront.moments import choose_time_zone
from dynamo_shop.gateway.storefront.page import build_action, declare_staff_page, find_route
from dynamo_shop.gateway.storefront.promotion_forms import (
    BENEFITS,
    LABELS,
    describe_promotion,
    parse_promotion,
    reword_problems,
)
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.service import wall_ms

LIST_PROMOTIONS = find_route("GET /api/admin/promotions")
PUT_PROMOTION = find_route("PUT /api/admin/promotions/{promotion_id}")
DELETE_PROMOTION = find_route("DELETE /api/admin/promotions/{promotion_id}")
GET_RATES = find_route("GET /api/admin/shipping/rates")
PATH = "/staff/promotions"


async def show_promotions(view: View) -> Response:
    return await _render(view, Promotion(), await view.run(LIST_PROMOTIONS))


async def show_promotion(view: View) -> Response:
    return await _render(view, await _load(view), PromotionList())


async def create_promotion(view: View) -> Response:
    """The form's key is the promotion's id, so a double submit creates one."""
    blank = Promotion(promotion_id=view.form["key"], ordered_by_benefit=True)
    return await _store(view, blank, set(LABELS), await choose_time_zone(view))


async def edit_promotion(view: View) -> Response:
    stored, zone = copy(await _load(view)), await choose_time_zone(view)
    stored.ClearField("redemptions")
    stored.expected_sha256 = hash_message(stored)
    return await _store(
        view, stored, merge_edits(view.form, describe_promotion(stored, zone)), zone
    )


async def _load(view: View) -> Promotion:
    promotions: list[Promotion] = (await view.run(LIST_PROMOTIONS)).promotions
    for each in promotions:
        if each.promotion_id == view.params["promotion_id"]:
            return each
    raise not_found()


async def _store(view: View, base: Promotion, changed: set[str], zone: tzinfo) -> Response:
    form, currencies = view.form, _choose_currencies(view, base)
    options = await _list_options(view) if form["shipping_options"] else {}
    try:
        edits = parse_promotion(form, changed, currencies, options, zone)
        if "categories" in changed:
            edits["categories"] = await parse_conditions(view, form["categories"])
        if "categories" in changed or form["categories_confirmed"]:
            edits["categories_confirmed"] = True
        await view.run(PUT_PROMOTION, **to_json(base) | edits)
    except HttpError as error:
        error.fields = reword_problems(error.fields)
        raise
    return view.redirect(PATH, "saved")


async def _render(view: View, edited: Promotion, page: PromotionList) -> Response:
    listed = sorted(page.promotions, key=lambda each: each.name)
    zone, options, (coverage, *coverages) = await asyncio.gather(
        choose_time_zone(view),
        view.optional(_list_options(view)),
        measure_coverage(view, [each.categories for each in (edited, *listed)]),
    )
    return await view.render(
        "staff/promotions.html",
        rows=[
            (each, describe_promotion(each, zone), found)
            for each, found in zip(listed, coverages, strict=True)
        ],
        uncounted_ids=page.uncounted_ids,
        edited=edited,
        coverage=coverage,
        values=describe_promotion(edited, zone),
        currencies=_choose_currencies(view, edited),
        options=options or {},
        labels=LABELS,
        benefits=BENEFITS,
        expand_places=expand_places,
        uses_max=REDEMPTIONS_MAX,
        zone=zone,
        now_ms=wall_ms(),
    )


async def _list_options(view: View) -> dict[str, str]:
    return name_options((await view.run(GET_RATES)).rates)


def _choose_currencies(view: View, promotion: Promotion) -> dict[str, str]:
    """A stored amount keeps its currency. A new one has the currency that the form showed."""
    shown = view.form["currency"] or view.currency
    return {
        "amount": promotion.amount.currency_code or shown,
        "min_subtotal": promotion.min_subtotal.currency_code or shown,
    }


_DELETE, _ONE = build_action(DELETE_PROMOTION, "removed"), f"{PATH}/{{promotion_id}}"
PAGES = (
    declare_staff_page(f"GET {PATH}", show_promotions),
    declare_staff_page(f"POST {PATH}", create_promotion, show_promotions),
    declare_staff_page(f"GET {_ONE}", show_promotion),
    declare_staff_page(f"POST {_ONE}", edit_promotion, show_promotion),
    declare_staff_page(f"POST {_ONE}/delete", _DELETE, show_promotions),
)
