"""The rules of returns and of refunds by staff.

    REQUESTED ─▶ RECEIVED ─▶ REFUNDED | REFUND_FAILED          REQUESTED ─▶ REJECTED
    REFUND_FAILED ─▶ RECEIVED (staff retry) | REFUNDED (staff paid in another way)

A return's refund is fixed when it is requested. However an order is divided into returns, their
refunds add up to its total. A refund by staff is a return without lines that starts as RECEIVED.
Invariant: together they never exceed the order's total.
"""

from collections import Counter

from dynamo_protos.shop import common_pb2, order_pb2
from dynamo_protos.shop.order_pb2 import Order, OrderReturn
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import (
    Money,
    as_message,
    format_money,
    from_message,
    share_of_units,
    total,
)
from dynamo_shop.domain.order_accounts import (
    derive_account,
    lost_refunds_total,
    refundable_total,
    sum_promises,
)
from dynamo_shop.domain.orders import (
    count_goods,
    count_refundable,
    count_units,
    is_cancelled,
    is_paid,
    is_shipped,
    lines_of,
    list_accepted,
    list_credited_goods,
    list_received,
    list_refunds,
    owed_for,
    payments_of,
    read_amount,
)
from dynamo_shop.services.order.balancing import (
    add_debt,
    check_no_refund_in_flight,
    choose_payments,
    find_surplus,
)
from dynamo_shop.services.order.refund_requests import find_sender

RETURNS_MAX = 20
"""Returns per order, and refunds by staff. A payment has room for about 50 refunds."""
REASON_CHARS_MAX = 200
RETRIES_MAX = 10
"""Per declined refund. Each takes room in its payment."""


def add_return(order: Order, request: order_pb2.RequestReturnRequest) -> Order:
    """Raises InvalidArgument, FailedPrecondition or LimitExceeded."""
    wanted = _check_request(request)
    for each in list_refunds(order):
        if each.return_id == request.request_id:
            if not each.lines or (wanted and wanted != count_units(each.lines)):
                message = f"return {each.return_id!r} has other lines; use a new request_id"
                raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
            return order
    if not is_shipped(order):
        raise FailedPrecondition("NOT_SHIPPED", "the order has not shipped; cancel it instead")
    wanted = wanted or count_refundable(order)
    refund = _price_refund(order, wanted)
    if len(order.returns) >= RETURNS_MAX:
        raise LimitExceeded(f"the order has {RETURNS_MAX} returns; refund its payment instead")
    order.returns.add(
        return_id=request.request_id,
        lines=[common_pb2.Line(product_id=id, quantity=count) for id, count in wanted.items()],
        reason=request.reason,
        state=order_pb2.RETURN_STATE_REQUESTED,
        refund=as_message(refund),
    )
    return order


def _price_refund(order: Order, wanted: Counter[str]) -> Money:
    """The order's last units get all that is left. Raises FailedPrecondition."""
    earlier, left = list_accepted(list_refunds(order)), count_refundable(order)
    if not left or order.fulfilment_state == order_pb2.FULFILMENT_STATE_RETURNED:
        raise FailedPrecondition(
            "QUANTITY_EXCEEDED", "every unit is already being returned or refunded"
        )
    for id in wanted - left:
        message = f"{left[id]} of {id!r} can be returned or refunded, not {wanted[id]}"
        raise FailedPrecondition("QUANTITY_EXCEEDED", message)
    rest = from_message("total", order.total) - sum_promises(order, earlier)
    return rest if wanted == left else min(rest, _price_units(order, wanted, count_goods(earlier)))


def receive_return(order: Order, request: order_pb2.CompleteReturnRequest) -> Order:
    """Raises NotFound, FailedPrecondition or RefundInFlight."""
    found = find_return(order, request.return_id)
    if found.state == order_pb2.RETURN_STATE_REJECTED:
        raise FailedPrecondition("RETURN_REJECTED", "the return was rejected; request a new one")
    if found.state == order_pb2.RETURN_STATE_REQUESTED:
        _start_refund(order, found, request.force)
        found.damaged = request.damaged
    if found.lines and count_goods(list_credited_goods(order)) == count_units(lines_of(order)):
        order.fulfilment_state = order_pb2.FULFILMENT_STATE_RETURNED
    return order


def _start_refund(order: Order, goods: OrderReturn, force: bool) -> None:
    """Assign to the cards what the customer has not got back yet. Raises RefundInFlight."""
    refund, surplus = read_amount(order, goods.refund), find_surplus(order)
    credit = min(refund, surplus)
    if force and surplus.nanos:
        account = derive_account(order)
        excess = refund - (account.kept - account.unpaid)
        credit = min(credit, max(excess, excess.times(0)))
        goods.repaid_separately.CopyFrom(as_message(surplus - credit))
    goods.payments.extend(choose_payments(order, refund - credit))
    if credit.nanos:
        goods.credited.CopyFrom(as_message(credit))
    goods.state = order_pb2.RETURN_STATE_RECEIVED


def reject_return(order: Order, request: order_pb2.RejectReturnRequest) -> Order:
    """Raises InvalidArgument, NotFound or FailedPrecondition."""
    note, found = _parse_note(request.note), find_return(order, request.return_id)
    if found.state == order_pb2.RETURN_STATE_REQUESTED:
        found.state, found.rejection_note = order_pb2.RETURN_STATE_REJECTED, note
    elif found.state != order_pb2.RETURN_STATE_REJECTED:
        message = "the return was already received, so it can no longer be rejected"
        raise FailedPrecondition("ALREADY_RECEIVED", message)
    return order


def add_staff_refund(order: Order, request: order_pb2.RefundOrderRequest) -> Order:
    """Raises InvalidArgument, FailedPrecondition or LimitExceeded."""
    wanted, amount = _check_request(request), _parse_amount(order, request)
    for each in list_refunds(order):
        if each.return_id == request.request_id:
            is_same = count_goods([each]) == wanted and (wanted or each.refund == request.amount)
            if each.lines or not is_same:
                message = f"refund {each.return_id!r} is for something else; use a new request_id"
                raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
            return order
    check_is_paid(order)
    count = len(order.staff_refunds)
    if request.HasField("expected_refunds") and request.expected_refunds != count:
        message = "another refund was made meanwhile; check it before you refund more"
        raise FailedPrecondition("ORDER_CHANGED", message)
    if count >= RETURNS_MAX:
        raise LimitExceeded(f"the order has {RETURNS_MAX} refunds; refund its payment instead")
    if amount is None:
        goods = OrderReturn(
            return_id=request.request_id,
            reason=request.reason,
            refund=as_message(_price_refund(order, wanted)),
            refunded_lines=request.lines,
            before_shipping=not is_shipped(order),
        )
        _start_refund(order, goods, request.force)
        order.staff_refunds.append(goods)
        return order
    surplus = find_surplus(order)
    if (lost := lost_refunds_total(order)).nanos and not request.force:
        problem = f"{format_money(as_message(lost))} was refunded before the store was restored"
        remedy = "to pay this as well, confirm that it is another refund (force)"
        raise FailedPrecondition("ALREADY_REPAID", f"{problem}; {remedy}")
    if amount.nanos > (left := refundable_total(order)).nanos:
        raise InvalidArgument("amount", f"at most {format_money(as_message(left))} can be refunded")
    payments = choose_payments(order, amount)
    order.staff_refunds.add(
        return_id=request.request_id,
        reason=request.reason,
        state=order_pb2.RETURN_STATE_RECEIVED,
        refund=request.amount,
        payments=payments,
        repaid_separately=as_message(surplus) if surplus.nanos else None,
    )
    return order


def _parse_amount(order: Order, request: order_pb2.RefundOrderRequest) -> Money | None:
    """Return None for a refund of lines. Raises InvalidArgument."""
    if request.lines:
        if request.HasField("amount"):
            raise InvalidArgument("amount", "give either an amount or lines, not both")
        return None
    amount, currency = from_message("amount", request.amount), order.total.currency_code
    if amount.currency_code != currency:
        raise InvalidArgument("amount", f"amount must be in {currency}, as the order is")
    if amount.nanos <= 0 or amount != amount.rounded():
        raise InvalidArgument("amount", "amount must be above zero, in whole minor units")
    return amount


def check_is_paid(order: Order) -> None:
    """Raise FailedPrecondition unless the order is paid and not cancelled."""
    if is_cancelled(order):
        message = "the order is cancelled, and its payment is returned automatically"
        raise FailedPrecondition("ORDER_CANCELLED", message)
    if not is_paid(order):
        raise FailedPrecondition("NOT_PAID", "the payment has not been captured yet; try later")


def retry_refund(order: Order, request: order_pb2.RetryRefundRequest) -> Order:
    """Raises NotFound, FailedPrecondition or LimitExceeded."""
    found = find_return(order, request.return_id)
    if not list_received([found]):
        raise FailedPrecondition("NOTHING_OWED", "the parcel has not arrived; receive it first")
    if found.state == order_pb2.RETURN_STATE_REFUND_FAILED:
        repaid = find_surplus(order)
        if repaid.nanos and not (found.declined_payment_ids or request.force):
            problem = f"the customer got {format_money(as_message(repaid))} back outside of returns"
            raise FailedPrecondition("ALREADY_REPAID", f"{problem}; check that before you retry")
        if found.refund_retries >= RETRIES_MAX:
            raise LimitExceeded(f"{RETRIES_MAX} retries were declined; pay in another way")
        found.state = order_pb2.RETURN_STATE_RECEIVED
        found.refund_retries += 1
    return order


def settle_refund(order: Order, request: order_pb2.SettleRefundRequest) -> Order:
    """Raises InvalidArgument, NotFound or FailedPrecondition."""
    note, found = _parse_note(request.note), find_return(order, request.return_id)
    if found.state == order_pb2.RETURN_STATE_REFUND_FAILED:
        if not (is_shipped(order) or is_cancelled(order)):
            problem = "a cancellation would refund this amount again"
            raise FailedPrecondition("NOT_SHIPPED", f"{problem}; ship or cancel the order first")
        find_surplus(order)  # a credit may be waiting for another refund to finish
        found.declined.CopyFrom(as_message(owed_for(found)))
        found.state, found.settlement_note = order_pb2.RETURN_STATE_REFUNDED, note
    elif not found.settlement_note:
        raise FailedPrecondition("NOTHING_OWED", "only a declined refund can be paid by hand")
    return order


def settle_cancellation(order: Order) -> None:
    """Record all that a cancelled order owes as paid by hand. Raises RefundInFlight."""
    if not is_cancelled(order):
        return
    check_no_refund_in_flight(order)
    account = derive_account(order)
    if (rest := account.kept - account.unpaid).nanos > 0:
        add_debt(order, "cancellation", rest, choose_payments(order, rest))
    for each in list_refunds(order):
        if each.state == order_pb2.RETURN_STATE_REFUND_FAILED:
            note = "arranged by our staff"  # the saga's own note is not for the customer
            settle_refund(order, order_pb2.SettleRefundRequest(return_id=each.return_id, note=note))


def record_late_failure(order: Order, report: order_pb2.LateFailure, request_id: str) -> None:
    """Keep the newest report of each failure. Raises InvalidArgument."""
    check_id("late_failure.refund_id", report.refund_id)
    amount, currency = from_message("late_failure.amount", report.amount), order.total.currency_code
    if amount.currency_code != currency or amount.nanos <= 0:
        raise InvalidArgument("late_failure.amount", f"amount must be above zero, in {currency}")
    known = next((each for each in order.late_failures if each.refund_id == report.refund_id), None)
    if known is None:
        known = order.late_failures.add()
    elif known.revision >= report.revision:
        return
    known.CopyFrom(report)
    senders = (find_sender(order, each.payment_id, request_id) for each in payments_of(order))
    known.return_id = next(filter(None, senders), report.return_id)


def find_return(order: Order, return_id: str) -> OrderReturn:
    for each in list_refunds(order):
        if each.return_id == return_id:
            return each
    raise NotFound(f"order {order.order_id!r} has no return {return_id!r}")


def _parse_note(note: str) -> str:
    if not 1 <= len(note.strip()) <= REASON_CHARS_MAX:
        raise InvalidArgument("note", f"note must have 1 to {REASON_CHARS_MAX} characters")
    return note.strip()


def _check_reason(reason: str) -> None:
    if len(reason) > REASON_CHARS_MAX:
        raise InvalidArgument("reason", f"reason must have at most {REASON_CHARS_MAX} characters")


def _check_request(
    request: order_pb2.RequestReturnRequest | order_pb2.RefundOrderRequest,
) -> Counter[str]:
    check_id("request_id", request.request_id)
    _check_reason(request.reason)
    for line in request.lines:
        check_id("lines.product_id", line.product_id)
        if line.quantity < 1:
            message = f"quantity of {line.product_id!r} must be positive, got {line.quantity}"
            raise InvalidArgument("lines.quantity", message)
    wanted = count_units(request.lines)
    if len(wanted) < len(request.lines):
        raise InvalidArgument("lines", "lines has a duplicate product; list each once")
    return wanted


def _price_units(order: Order, wanted: Counter[str], returned: Counter[str]) -> Money:
    """Return what was paid for `wanted`, after discounts and tax."""
    paid: Counter[str] = Counter()
    for index, line in enumerate(order.lines):
        if order.HasField("breakdown"):
            paid[line.product_id] += from_message("total", order.breakdown.lines[index].total).nanos
        else:
            paid[line.product_id] += from_message("price", line.price).nanos * line.quantity
    currency, bought = order.total.currency_code, count_units(lines_of(order))
    shares = (
        share_of_units(Money(currency, paid[id]), bought[id], returned[id], count)
        for id, count in wanted.items()
    )
    return total(currency, shares)
