"""What staff do on an order's page: shipping, refunds and returns."""

from typing import Any

from starlette.responses import Response

from dynamo_shop.domain.orders import is_shipped, list_refunds, owed_for
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.order import (
    COMPLETE,
    COMPLETE_RETURN,
    GET_ORDER,
    REFUND,
    REJECT_RETURN,
    RETRY_REFUND,
    SETTLE_REFUND,
    SHIP,
)
from dynamo_shop.gateway.storefront.page import build_action, declare_staff_page, find_route
from dynamo_shop.gateway.storefront.pages.orders import parse_units, show_order
from dynamo_shop.gateway.storefront.view import View

REPORT = find_route("POST /api/admin/shipments/{tracking_id}/reports")


async def ship(view: View) -> Response:
    try:
        # A field named `number` would be treated as a card's, and not be shown again.
        tracking = view.form.pick("carrier", "url") | {"number": view.form["parcel"]}
        await view.run(SHIP, **view.params, **tracking, force=bool(view.form["force"]))
    except HttpError as error:
        error.fields = {name.replace("number", "parcel"): why for name, why in error.fields.items()}
        raise
    return view.redirect(view.here, "shipped")


async def mark_delivered(view: View) -> Response:
    order = await view.run(GET_ORDER, **view.params)
    if not (is_shipped(order) and order.tracking_id):
        raise HttpError(409, "NOT_SHIPPED", "the order has no shipment yet; ship it first")
    await view.run(REPORT, tracking_id=order.tracking_id, state="delivered")
    return view.redirect(view.here, "done")


async def refund(view: View) -> Response:
    """The button for the whole amount sends the amount that it showed."""
    form, order = view.form, await view.run(GET_ORDER, **view.params)
    amount = form.parse_money("whole" if form["whole"] else "amount", order.total.currency_code)
    if amount is None:
        raise invalid({"amount": "enter the amount to refund"})
    return await _send_refund(view, amount=amount)


async def refund_items(view: View) -> Response:
    lines = parse_units(view, await view.run(GET_ORDER, **view.params), "refund")
    return await _send_refund(view, lines=lines)


async def _send_refund(view: View, **fields: Any) -> Response:
    reason, seen = view.form["reason"], view.form.parse_integer("seen", default=0)
    fields["force"] = bool(view.form["force"])
    order = await view.run(REFUND, **view.params, **fields, reason=reason, expected_refunds=seen)
    is_declined = _is_owed(order, view.visit.derive_request_id(required=True))
    return view.redirect(view.here, "" if is_declined else "refunded")


async def complete_return(view: View) -> Response:
    choices = {name: bool(view.form[name]) for name in ("damaged", "force")}
    order = await view.run(COMPLETE_RETURN, **view.params, **choices)
    return view.redirect(view.here, "" if _is_owed(order, view.params["return_id"]) else "done")


async def retry_refund(view: View) -> Response:
    order = await view.run(RETRY_REFUND, **view.params, force=bool(view.form["force"]))
    if _is_owed(order, view.params["return_id"]):
        raise HttpError(409, "REFUND_FAILED", "the bank declined the refund again")
    return view.redirect(view.here, "done")


def _is_owed(order: Any, id: str) -> bool:
    return any(each.return_id == id and owed_for(each).nanos for each in list_refunds(order))


_HANDLERS = {
    "ship": ship,
    "deliver": mark_delivered,
    "complete": build_action(COMPLETE, "done"),
    "refund": refund,
    "items": refund_items,
    "returns/{return_id}": complete_return,
    "returns/{return_id}/reject": build_action(REJECT_RETURN, "rejected", "note"),
    "returns/{return_id}/retry": retry_refund,
    "returns/{return_id}/settle": build_action(SETTLE_REFUND, "done", "note"),
}
PAGES = tuple(
    declare_staff_page(f"POST /staff/orders/{{order_id}}/{path}", handler, show_order)
    for path, handler in _HANDLERS.items()
)
