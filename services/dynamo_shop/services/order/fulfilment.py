"""The order service's part of the choreography: index an order, and dispatch it once it is paid.

If dispatch is refused, the order is only marked paid. Its checkout then tries itself, and cancels.
"""

from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.events_pb2 import Event
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, PeerFailed
from dynamo_shop.domain.order_accounts import find_hold
from dynamo_shop.domain.orders import is_cancelled, is_paid, is_shipped
from dynamo_shop.runtime.clients.dispatch import Dispatcher
from dynamo_shop.runtime.clients.payment_sync import sync_before_packing
from dynamo_shop.runtime.events import ORDERS, PEER, PROMPT_PACE_S, consume, read_order_change
from dynamo_shop.runtime.failures import PERMANENT_CODES, after_first_write
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.directory import OrderDirectory
from dynamo_shop.services.order.invoices import Invoices
from dynamo_shop.services.order.records import OrderRecords
from dynamo_shop.services.order.returns import check_is_paid
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 10_000
TRACKING_CHARS_MAX, URL_CHARS_MAX = 64, 500


class Fulfilment:
    def __init__(
        self,
        host: ServiceHost,
        records: OrderRecords,
        dispatcher: Dispatcher,
        directory: OrderDirectory,
        invoices: Invoices,
    ) -> None:
        self._host, self._records, self._dispatcher = host, records, dispatcher
        self._directory, self._invoices = directory, invoices

    @property
    def consumes_events(self) -> bool:
        return not self._host.peers.missing("shipping", PEER)

    async def run(self) -> None:
        """Without shipping, leave the group to a process that has it."""
        if not self._host.peers.missing("shipping"):
            kinds = ("order.confirmed", "payment.captured", "warehouse.packed")
            await consume(self._host, ORDERS, "fulfilment", self._on_event, kinds, PROMPT_PACE_S)

    async def ship(self, request: order_pb2.ShipOrderRequest, deadline: Deadline) -> Order:
        """Store the tracking before packing, so that the dispatcher books no carrier."""
        id = request.order_id
        track = partial(_set_tracking, _parse_tracking(request.tracking), request.force)
        order = await self._records.load(id, deadline)
        was_restored = bool(self._records.restores.id)
        await sync_before_packing(self._host.peers, order, deadline, was_restored=was_restored)
        order = await self._records.change(id, track, deadline)
        if is_shipped(order):
            return order
        with after_first_write():
            await self._dispatcher.pack(order, deadline)
            tracking_id = await self._dispatcher.dispatch(order, deadline)
            mark = partial(_mark_paid_and_shipped, tracking_id)
            order = await self._records.change(id, mark, deadline)
        check_is_paid(order)
        return order

    async def _on_event(self, event: Event) -> None:
        deadline = Deadline(TIMEOUT_MS)
        if event.kind == "order.confirmed":
            order = self._records.get_cached(event.key) or read_order_change(event).order
            await self._directory.add([order], deadline)
            return
        if event.kind == "payment.captured":
            order = self._records.get_cached(event.key) or read_order_change(event).order
        elif (found := await self._records.find(event.key, deadline)) and is_paid(found):
            order = found
        else:
            return
        if not order.choreographed:
            return
        tracking_id = ""
        try:
            if not is_cancelled(order):
                tracking_id = await self._dispatcher.dispatch(order, deadline)
        except PeerFailed as error:
            if error.code not in PERMANENT_CODES:
                raise
        mark = partial(_mark_paid_and_shipped, tracking_id)
        order = await self._records.change(order.order_id, mark, deadline, will_retry=True)
        await self._invoices.follow_shipment(order, deadline)


def _parse_tracking(typed: order_pb2.Tracking) -> order_pb2.Tracking:
    carrier, number, url = typed.carrier.strip(), typed.number.strip(), typed.url.strip()
    if not carrier:
        raise InvalidArgument("tracking.carrier", "name the carrier, such as DHL")
    for field, text in (("carrier", carrier), ("number", number)):
        if len(text) > TRACKING_CHARS_MAX or not text.isprintable():
            message = f"{field} must be one line of up to {TRACKING_CHARS_MAX} characters"
            raise InvalidArgument(f"tracking.{field}", message)
    if url and not _is_https_url(url):
        message = f"enter an https:// address of up to {URL_CHARS_MAX} characters, without spaces"
        raise InvalidArgument("tracking.url", message)
    return order_pb2.Tracking(carrier=carrier, number=number, url=url)


def _is_https_url(url: str) -> bool:
    with suppress(ValueError):
        is_plain = len(url) <= URL_CHARS_MAX and url.isprintable() and " " not in url
        return is_plain and url.startswith("https://") and bool(urlsplit(url).hostname)
    return False


def _set_tracking(tracking: order_pb2.Tracking, force: bool, order: Order) -> Order:
    check_is_paid(order)
    if hold := find_hold(order):
        if not force:
            raise FailedPrecondition("ON_HOLD", f"{hold}; cancel the order, or ship it anyway")
        order.ships_anyway = True
    order.tracking.CopyFrom(tracking)
    return order


def _mark_paid_and_shipped(tracking_id: str, order: Order) -> Order:
    """Keep any later state, such as delivered or cancelled."""
    if order.payment_state == order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED:
        order.payment_state = order_pb2.ORDER_PAYMENT_STATE_CAPTURED
    if tracking_id and not is_cancelled(order):
        order.tracking_id = order.tracking_id or tracking_id
        if order.fulfilment_state == order_pb2.FULFILMENT_STATE_UNFULFILLED:
            order.fulfilment_state = order_pb2.FULFILMENT_STATE_SHIPPED
    return order
