"""The list of promotions and their editor."""

from copy import copy

from starlette.responses import Response

from dynamo_protos.shop.pricing_pb2 import Promotion
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.products.categories import rejoin_categories
from dynamo_shop.gateway.errors import HttpError, not_found
from dynamo_shop.gateway.storefront.editing import merge_edits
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
    promotions = (await view.run(LIST_PROMOTIONS)).promotions
    return await _render(view, Promotion(), sorted(promotions, key=lambda each: each.name))


async def show_promotion(view: View) -> Response:
    return await _render(view, await _load(view), [])


async def create_promotion(view: View) -> Response:
    """The form's key is the promotion's id, so a double submit creates one."""
    blank = Promotion(promotion_id=view.form["key"], ordered_by_benefit=True)
    return await _store(view, blank, set(LABELS))


async def edit_promotion(view: View) -> Response:
    stored = copy(await _load(view))
    stored.ClearField("redemptions")
    stored.expected_sha256 = hash_message(stored)
    return await _store(view, stored, merge_edits(view.form, describe_promotion(stored)))


async def _load(view: View) -> Promotion:
    promotions: list[Promotion] = (await view.run(LIST_PROMOTIONS)).promotions
    for each in promotions:
        if each.promotion_id == view.params["promotion_id"]:
            return each
    raise not_found()


async def _store(view: View, base: Promotion, changed: set[str]) -> Response:
    options = await _list_options(view) if view.form["shipping_options"] else []
    try:
        edits = parse_promotion(view.form, changed, _choose_currencies(view, base), options)
        if len(names := edits.get("categories", ())) > 1:
            edits["categories"] = rejoin_categories(names, await _list_categories(view))
        await view.run(PUT_PROMOTION, **to_json(base) | edits)
    except HttpError as error:
        error.fields = reword_problems(error.fields)
        raise
    return view.redirect(PATH, "saved")


async def _render(view: View, edited: Promotion, listed: list[Promotion]) -> Response:
    return await view.render(
        "staff/promotions.html",
        rows=[(each, describe_promotion(each)) for each in listed],
        edited=edited,
        values=describe_promotion(edited),
        currencies=_choose_currencies(view, edited),
        options=await view.optional(_list_options(view)) or [],
        labels=LABELS,
        benefits=BENEFITS,
        now_ms=wall_ms(),
    )


async def _list_categories(view: View) -> list[str]:
    found = await view.attempt(view.visit.call("search.Search", limit=1, all_facet_values=True))
    return [each.value for each in found.categories] if found else []


async def _list_options(view: View) -> list[str]:
    return list(dict.fromkeys(rate.option for rate in (await view.run(GET_RATES)).rates))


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
