"""gRPC handlers for `shop.v1.ShippingService`; see shipping.proto."""

import asyncio
from contextlib import suppress

from dynamo_client import Conflict, StrongItem
from dynamo_protos.shop import common_pb2, shipping_pb2, shipping_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, NotFound, PeerFailed
from dynamo_shop.domain.ids import check_id, tracking_id_of
from dynamo_shop.domain.places import check_places
from dynamo_shop.domain.sample_shipping import build_default_rates
from dynamo_shop.domain.settings import DEMO_FULFILMENT
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.clients.currencies import check_known, list_currencies
from dynamo_shop.runtime.clients.order_updates import OrderUpdates
from dynamo_shop.runtime.events import ORDERS, build_event, publish
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import ignore_reasons
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.shipping.carriers import (
    Carrier,
    CarrierSettings,
    SimulatedCarrier,
    build_carriers,
    identify_sender,
    parse_report,
)
from dynamo_shop.services.shipping.logic import (
    Shipment,
    ShipmentState,
    apply_report,
    as_value,
    cancel_shipment,
    create_shipment,
    from_value,
)
from dynamo_shop.services.shipping.rates import fill_inheritance, parse_rates
from dynamo_shop.store.policies import Policy, PolicyTable
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.deadline import Deadline

SHIPMENTS = TableSpec("shop_shipment", "strong")
"""Keyed by tracking id. Addresses go to the carrier and are not stored."""
RATES = TableSpec("shop_shipping_rate", "strong")
TIMER_POLL_S, TIMER_TIMEOUT_MS = 2.0, 5_000


class ShippingService(shipping_pb2_grpc.ShippingServiceServicer):
    def __init__(self, host: ServiceHost, settings: CarrierSettings | None = None) -> None:
        self.calls, self._host = host.calls, host
        self._settings = settings or CarrierSettings()
        self._carriers = build_carriers(self._settings, host)
        self._rates = Policy(
            PolicyTable(host.tables.strong(RATES.name)),
            "shipping rates",
            build_default_rates(),
            parse_rates,
        )
        self._shipments = host.tables.strong(SHIPMENTS.name)
        self._orders = OrderUpdates(host.peers)

    @read_rpc
    async def GetQuote(
        self, request: shipping_pb2.GetQuoteRequest, timeout_ms: float
    ) -> shipping_pb2.GetQuoteResponse:
        return (await self._rates.get(timeout_ms)).quote(request, self._host.wall_ms())

    @read_rpc
    async def ListOptions(
        self, request: shipping_pb2.GetQuoteRequest, timeout_ms: float
    ) -> shipping_pb2.ListOptionsResponse:
        options = (await self._rates.get(timeout_ms)).list_options(request, self._host.wall_ms())
        return shipping_pb2.ListOptionsResponse(options=options)

    @read_rpc
    async def GetRates(
        self, request: shipping_pb2.GetRatesRequest, timeout_ms: float
    ) -> shipping_pb2.ShippingRates:
        if request.only_time_zone:
            zone = (await self._rates.get(timeout_ms)).time_zone
            return shipping_pb2.ShippingRates(time_zone=str(zone))
        return await self._rates.read(timeout_ms)

    @write_rpc
    async def PutRates(
        self, request: shipping_pb2.ShippingRates, timeout_ms: float
    ) -> shipping_pb2.ShippingRates:
        for name in (route.carrier for route in request.routes):
            if name and name not in self._carriers:
                message = f"unknown carrier {name[:64]!r}; start the shop with --carrier NAME=URL"
                raise InvalidArgument("routes.carrier", message)
        deadline, code = Deadline(timeout_ms), parse_rates(request).rates[0].cost.currency_code
        stored = await self._rates.read(deadline.left_ms())
        known = {place for zone in stored.zones for place in zone.countries}
        places = (place for zone in request.zones for place in zone.countries)
        check_places("zones.countries", (place for place in places if place not in known))
        with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
            listed = await list_currencies(self._host.peers, deadline.left_ms())
            check_known(listed, "rates.cost", code)
        fill_inheritance(request, stored)
        return await self._rates.replace(request, deadline.left_ms())

    @write_rpc
    async def CreateShipment(
        self, request: shipping_pb2.CreateShipmentRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        id, deadline = request.shipment_id, Deadline(timeout_ms)
        lines = [(each.product_id, each.quantity) for each in request.lines]
        new = create_shipment(None, id, lines, request.option)
        if new.option:
            rates = await self._rates.get(deadline.left_ms())
            new = new._replace(carrier=rates.choose_carrier(new.option, request.address))
        try:
            await self._shipments.put(
                tracking_id_of(id), as_value(new), if_absent=True, timeout_ms=deadline.left_ms()
            )
        except Conflict as conflict:
            new = create_shipment(from_value(conflict.item.value), id, lines, request.option)
        shipment = _to_proto(new)
        if not request.option:  # staff may have taken over from a carrier that failed
            return shipment
        with after_first_write():  # the caller's retry repeats the booking
            if carrier := self._find_awaited_carrier(new):
                await carrier.book(shipment, request.address, deadline.left_ms())
        return shipment

    @write_rpc
    async def CancelShipment(
        self, request: shipping_pb2.CancelShipmentRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        """Ask the carrier first: it may have the parcel although its report has not arrived."""
        id, deadline = request.shipment_id, Deadline(timeout_ms)
        check_id("shipment_id", id)
        key = tracking_id_of(id)
        item = await self._shipments.get(key, timeout_ms=deadline.left_ms())
        while True:
            current = from_value(item.value) if item.found else None
            cancelled = cancel_shipment(current, id)
            carrier = self._find_awaited_carrier(current) if current else None
            if carrier and not await carrier.cancel(key, deadline.left_ms()):
                message = f"the carrier has collected shipment {id!r}; request a return instead"
                raise FailedPrecondition("SHIPMENT_SENT", message)
            with after_first_write():
                try:
                    value, left_ms = as_value(cancelled), deadline.left_ms()
                    await self._shipments.put(
                        key, value, if_version=item.version, timeout_ms=left_ms
                    )
                    return _to_proto(cancelled)
                except Conflict as conflict:
                    item = conflict.item

    @read_rpc
    async def Track(
        self, request: shipping_pb2.TrackRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        check_id("tracking_id", request.tracking_id)
        item = await self._shipments.get(request.tracking_id, timeout_ms=timeout_ms)
        return _to_proto(_require(from_value(item.value) if item.found else None))

    @write_rpc
    async def Report(
        self, request: shipping_pb2.ReportRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        return await self._report(request, timeout_ms)

    @write_rpc
    async def ReceiveWebhook(
        self, request: shipping_pb2.CarrierWebhook, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        sender = identify_sender(request, self._settings, self._host.wall_ms())
        return await self._report(parse_report(request), timeout_ms, sender)

    async def work(self) -> None:
        """Send the simulated carrier's reports, if it is in use."""
        if not isinstance(carrier := self._carriers.get(""), SimulatedCarrier):
            await asyncio.Event().wait()
            return

        async def advance(tracking_id: str, since_ms: int) -> int | None:
            item = await self._shipments.get(tracking_id, timeout_ms=TIMER_TIMEOUT_MS)
            if not item.found or not self._host.flags.get(DEMO_FULFILMENT):
                return None
            report = shipping_pb2.ReportRequest(
                tracking_id=tracking_id, state=shipping_pb2.SHIPMENT_STATE_DELIVERED
            )
            if has_not_left := from_value(item.value).state is ShipmentState.CREATED:
                report.state = shipping_pb2.SHIPMENT_STATE_IN_TRANSIT
            await self._report(report, TIMER_TIMEOUT_MS, seen=item)
            return carrier.compute_next_report_ms() if has_not_left else None

        await carrier.timers.watch(advance, TIMER_POLL_S)

    def _find_awaited_carrier(self, shipment: Shipment) -> Carrier | None:
        """Return the carrier that is to collect the shipment, if any. Raises PeerFailed."""
        if not shipment.option or shipment.state is not ShipmentState.CREATED:
            return None
        if (name := shipment.carrier) and name not in self._carriers:
            message = (
                f"carrier {name!r} is not configured; start the shop with --carrier {name}=URL"
            )
            raise PeerFailed("UNAVAILABLE", "CARRIER_FAILED", message, unknown=False)
        return self._carriers.get(name)

    async def _report(
        self,
        request: shipping_pb2.ReportRequest,
        timeout_ms: float,
        sender: str | None = None,
        seen: StrongItem | None = None,
    ) -> shipping_pb2.Shipment:
        """Apply a report. If a later step fails, so does the call, and the carrier repeats it."""
        check_id("tracking_id", request.tracking_id)
        if int(request.state) not in (ShipmentState.IN_TRANSIT, ShipmentState.DELIVERED):
            raise InvalidArgument("state", "state must be IN_TRANSIT or DELIVERED")
        state, deadline = ShipmentState(int(request.state)), Deadline(timeout_ms)

        def apply(value: object) -> object:
            current = None if value is None else from_value(value)
            is_own = current is not None and sender in (None, current.carrier)
            return as_value(apply_report(_require(current if is_own else None), state))

        key, value = request.tracking_id, None
        if seen is not None:
            with suppress(Conflict):
                new = apply(seen.value)
                await self._shipments.put(key, new, if_version=seen.version, timeout_ms=timeout_ms)
                value = new
        if value is None:
            value = (await self._shipments.update(key, apply, timeout_ms=deadline.left_ms())).value
        shipment = _to_proto(from_value(value))
        if shipment.state != request.state:
            return shipment
        id, kind = shipment.shipment_id, f"shipment.{state.name.lower()}"
        with after_first_write():  # an order's shipment has the order's id
            if state is ShipmentState.DELIVERED:
                await self._orders.record_delivery(id, deadline)
            event = build_event(kind, id, shipment, f"{id}/{kind}")
            await publish(self._host.peers, ORDERS, [event], deadline.left_ms())
        return shipment


def _require(shipment: Shipment | None) -> Shipment:
    if shipment is None:
        raise NotFound("no shipment has this tracking id")
    return shipment


def _to_proto(shipment: Shipment) -> shipping_pb2.Shipment:
    return shipping_pb2.Shipment(
        shipment_id=shipment.shipment_id,
        tracking_id=tracking_id_of(shipment.shipment_id),
        state=shipping_pb2.ShipmentState.ValueType(shipment.state),
        lines=[common_pb2.Line(product_id=id, quantity=count) for id, count in shipment.lines],
        option=shipment.option,
        carrier=shipment.carrier,
    )


SERVICE = Service(
    name="shipping",
    grpc_names=("shop.v1.ShippingService",),
    uses=("currency", "events", "order"),
    make=ShippingService,
    register=shipping_pb2_grpc.add_ShippingServiceServicer_to_server,
    tables=(SHIPMENTS, RATES, declare_timers("carrier")),
    work=ShippingService.work,
)
