"""Fraud reviews and promotions."""

from starlette.responses import Response

from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.routes.fraud import DECIDE, LIST_REVIEWS
from dynamo_shop.gateway.storefront.page import build_action, declare_staff_page, find_route
from dynamo_shop.gateway.storefront.view import View

LIST_PROMOTIONS = find_route("GET /api/admin/promotions")
PUT_PROMOTION = find_route("PUT /api/admin/promotions/{promotion_id}")
DELETE_PROMOTION = find_route("DELETE /api/admin/promotions/{promotion_id}")
_COUNTS = ("buy_quantity", "free_quantity", "max_redemptions", "max_per_user")


async def show_reviews(view: View) -> Response:
    listed = await view.run(LIST_REVIEWS, page_token=view.page_token)
    return await view.render("staff/fraud.html", listed=listed)


async def decide(view: View) -> Response:
    decision = view.form["decision"]
    if decision not in ("approve", "block"):
        raise invalid({"decision": "choose to approve or block the order"})
    await view.run(DECIDE, **view.params, approve=decision == "approve", note=view.form["note"])
    return view.redirect("/staff/fraud", "done")


async def show_promotions(view: View) -> Response:
    promotions = (await view.run(LIST_PROMOTIONS)).promotions
    return await view.render("staff/promotions.html", promotions=promotions)


async def create_promotion(view: View) -> Response:
    """The form's key is the promotion's id, so a double submit creates one."""
    form = view.form
    await view.run(
        PUT_PROMOTION,
        promotion_id=form["key"],
        **form.pick("name", "code", "kind"),
        percent=form.read_percent("percent"),
        **{name: form.parse_money(name, view.currency) for name in ("amount", "min_subtotal")},
        **{name: form.parse_integer(name, default=0) for name in _COUNTS},
        categories=[name.strip() for name in form["categories"].split(",") if name.strip()],
    )
    return view.redirect("/staff/promotions", "saved")


_DELETE = build_action(DELETE_PROMOTION, "removed")
PAGES = (
    declare_staff_page("GET /staff/fraud", show_reviews),
    declare_staff_page("POST /staff/fraud/{order_id}", decide, show_reviews),
    declare_staff_page("GET /staff/promotions", show_promotions),
    declare_staff_page("POST /staff/promotions", create_promotion, show_promotions),
    declare_staff_page("POST /staff/promotions/{promotion_id}/delete", _DELETE, show_promotions),
)
