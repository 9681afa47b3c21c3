"""Orders, with tracking, cancellation, returns and invoices. Staff can open any order."""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any
from urllib.parse import quote

from starlette.responses import Response

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.pricing_pb2 import TaxShare
from dynamo_shop.domain.money import as_message
from dynamo_shop.domain.order_accounts import (
    cancellation_due_total,
    derive_account,
    lost_refunds_total,
    owed_failures_total,
    refundable_total,
)
from dynamo_shop.domain.order_credits import list_tax_shares
from dynamo_shop.domain.orders import (
    charged_back_total,
    count_refundable,
    delivered_refunds_total,
    is_cancelled,
    is_paid,
    is_shipped,
    list_charges,
    read_amount,
)
from dynamo_shop.domain.profile import describe_return_address
from dynamo_shop.gateway.errors import invalid, not_found
from dynamo_shop.gateway.routes.order import (
    CANCEL,
    GET_INVOICE,
    GET_ORDER,
    ISSUE_INVOICE,
    LIST_ORDERS,
    REQUEST_RETURN,
)
from dynamo_shop.gateway.routes.shipping import TRACK
from dynamo_shop.gateway.storefront.page import Page, build_action
from dynamo_shop.gateway.storefront.tiles import load_pictures
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.clients.dispatch import find_packing_delay_ms
from dynamo_shop.runtime.traffic import Traffic


async def show_orders(view: View) -> Response:
    listed = await view.run(LIST_ORDERS, limit=10, page_token=view.page_token)
    await load_pictures(view, (line for order in listed.orders for line in order.lines[:1]))
    return await view.render_dated("account/orders.html", listed=listed)


async def show_order(view: View) -> Response:
    order, shipment = await view.run(GET_ORDER, order_id=view.params["order_id"]), None
    is_on_its_way = order.fulfilment_state == order_pb2.FULFILMENT_STATE_SHIPPED
    if is_on_its_way and order.tracking_id and not order.tracking.carrier:
        shipment = await view.optional(view.run(TRACK, tracking_id=order.tracking_id))
    await load_pictures(view, order.lines)
    is_over = is_cancelled(order) or order.fulfilment_state == order_pb2.FULFILMENT_STATE_RETURNED
    units = Counter[str]() if is_over else count_refundable(order)
    is_open = not is_shipped(order) and not is_cancelled(order)
    return await view.render_dated(
        "account/order.html",
        order=order,
        shipment=shipment,
        cancellation_due=as_message(cancellation_due_total(order)),
        return_address=describe_return_address(view.shared.shop.profile),
        refunded=as_message(delivered_refunds_total(order)),
        failed_late=as_message(owed_failures_total(order)),
        charged_back=as_message(charged_back_total(order)),
        refundable=as_message(refundable_total(order)),
        is_paid=is_paid(order),
        can_cancel=is_open,
        cancel_by_ms=await _estimate_packing_ms(view, order) if is_open else None,
        repaid=as_message(derive_account(order).surplus),
        lost=as_message(lost_refunds_total(order)),
        returnable=units if is_shipped(order) else {},
        refundable_units=units,
    )


async def request_return(view: View) -> Response:
    order = await view.run(GET_ORDER, **view.params)
    lines = parse_units(view, order, "return")
    await view.run(REQUEST_RETURN, **view.params, lines=lines, reason=view.form["reason"])
    return view.redirect(f"/orders/{order.order_id}", "return")


def parse_units(view: View, order: Any, verb: str) -> list[dict[str, Any]]:
    """Return the lines that the form has chosen. Raises HttpError."""
    lines = []
    for index, line in enumerate(order.lines):
        name = f"units_{index}"
        if not 0 <= (units := view.form.parse_integer(name, default=0)) <= line.quantity:
            raise invalid({name: f"enter 0 to {line.quantity}"})
        if units:
            lines.append({"product_id": line.product_id, "quantity": units})
    if not lines:  # a return would take everything
        raise invalid({"lines": f"choose at least one item to {verb}"})
    return lines


async def issue_invoice(view: View) -> Response:
    invoice = await view.run(ISSUE_INVOICE, **view.params)
    return view.redirect(f"/orders/{quote(invoice.order.order_id, safe='')}/invoice")


async def show_invoice(view: View) -> Response:
    invoice = await view.run(GET_INVOICE, **view.params)
    return await view.render(
        "account/invoice.html",
        invoice=invoice,
        credit=None,
        charges=list_charges(invoice.order),
        taxes=_list_taxes(invoice.order, list_tax_shares(invoice.order)),
        credits=(await view.run(GET_ORDER, **view.params)).credits,
    )


async def show_credit_note(view: View) -> Response:
    order = await view.run(GET_ORDER, order_id=view.params["order_id"])
    credit = next((each for each in order.credits if each.number == view.params["number"]), None)
    if credit is None:
        raise not_found()
    return await view.render(
        "account/credit_note.html",
        invoice=await view.run(GET_INVOICE, order_id=order.order_id),
        credit=credit,
        names={line.product_id: line.name for line in order.lines},
        taxes=_list_taxes(order, credit.tax_shares),
    )


def _list_taxes(order: Any, shares: Sequence[TaxShare]) -> list[tuple[str, Any, Any]]:
    """Return each rate with its net amount and its tax, if there is any tax."""
    if not any(read_amount(order, each.tax).nanos for each in shares):
        return []
    nets = (read_amount(order, each.total) - read_amount(order, each.tax) for each in shares)
    return [
        (each.tax_percent, as_message(net), each.tax)
        for each, net in zip(shares, nets, strict=True)
    ]


async def has_simulated_worker(view: View) -> bool:
    return bool((await view.visit.call("warehouse.ListWarehouses")).has_simulated_worker)


async def _estimate_packing_ms(view: View, order: Any) -> int | None:
    """Return when the simulated worker packs the order, if there is one."""
    delay_ms = find_packing_delay_ms(view.visit.gateway.flags, bool(order.shipping_option))
    if not delay_ms:
        return None
    cache = view.shared.has_simulated_worker
    if (is_simulated := cache.peek(None)) is None:
        is_simulated = await view.optional(cache.get(None, partial(has_simulated_worker, view)))
    return order.placed_ms + delay_ms if is_simulated else None


_Action = partial(Page, form_page=show_order, traffic=Traffic.CHECKOUT)
PAGES = (
    Page("GET /orders", "use_account", show_orders),
    # A purchase ends here, so this page is never shed.
    Page("GET /orders/{order_id}", "read_own", show_order, traffic=Traffic.CHECKOUT),
    _Action("POST /orders/{order_id}/cancel", "change_own", build_action(CANCEL, "cancelled")),
    _Action("POST /orders/{order_id}/returns", "change_own", request_return),
    _Action("POST /orders/{order_id}/invoice", "change_own", issue_invoice),
    Page("GET /orders/{order_id}/invoice", "read_own", show_invoice),
    Page("GET /orders/{order_id}/credit-notes/{number}", "read_own", show_credit_note),
)
