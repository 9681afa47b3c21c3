"""Fraud reviews."""

from starlette.responses import Response

from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.routes.fraud import DECIDE, LIST_REVIEWS
from dynamo_shop.gateway.storefront.page import declare_staff_page
from dynamo_shop.gateway.storefront.view import View


async def show_reviews(view: View) -> Response:
    listed = await view.run(LIST_REVIEWS, page_token=view.page_token)
    return await view.render_dated("staff/fraud.html", listed=listed)


async def decide(view: View) -> Response:
    decision = view.form["decision"]
    if decision not in ("approve", "block"):
        raise invalid({"decision": "choose to approve or block the order"})
    await view.run(DECIDE, **view.params, approve=decision == "approve", note=view.form["note"])
    return view.redirect("/staff/fraud", "done")


PAGES = (
    declare_staff_page("GET /staff/fraud", show_reviews),
    declare_staff_page("POST /staff/fraud/{order_id}", decide, show_reviews),
)
