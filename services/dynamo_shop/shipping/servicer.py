"""The methods of `shop.v1.ShippingService`: parse, call, render. No rule is here."""

from collections.abc import Callable

from dynamo_protos.shop import common_pb2, shipping_pb2, shipping_pb2_grpc
from dynamo_shop.domain.errors import NotThere, Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.shipping.logic import (
    Shipment,
    State,
    as_value,
    cancelled,
    cost_of,
    created,
    from_value,
    reported,
    tracking_id_of,
)
from dynamo_shop.store.tables import TableSpec

SHIPMENTS = TableSpec("shop_shipment", "strong")
"""By tracking id."""


class ShippingService(shipping_pb2_grpc.ShippingServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls = host.calls
        self._shipments = host.tables.strong(SHIPMENTS.name)

    @reads
    async def GetQuote(
        self, request: shipping_pb2.GetQuoteRequest, timeout_ms: float
    ) -> shipping_pb2.GetQuoteResponse:
        """The same for every address."""
        return shipping_pb2.GetQuoteResponse(cost=as_message(cost_of(request.lines)))

    @changes
    async def CreateShipment(
        self, request: shipping_pb2.CreateShipmentRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        """One parcel for one id."""
        id, lines = (
            request.shipment_id,
            [(each.product_id, each.quantity) for each in request.lines],
        )
        return await self._changed(
            tracking_id_of(id), lambda known: created(known, id, lines), timeout_ms
        )

    @changes
    async def CancelShipment(
        self, request: shipping_pb2.CancelShipmentRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        """No parcel."""
        id = request.shipment_id
        check_id("shipment_id", id)
        return await self._changed(
            tracking_id_of(id), lambda known: cancelled(known, id), timeout_ms
        )

    @reads
    async def Track(
        self, request: shipping_pb2.TrackRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        """Where it is."""
        check_id("tracking_id", request.tracking_id)
        item = await self._shipments.get(request.tracking_id, timeout_ms=timeout_ms)
        return _rendered(_existing(from_value(item.value) if item.found else None))

    @changes
    async def Report(
        self, request: shipping_pb2.ReportRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        """What a carrier says."""
        check_id("tracking_id", request.tracking_id)
        if int(request.state) not in (State.IN_TRANSIT, State.DELIVERED):
            raise Refused("state", "a carrier reports IN_TRANSIT and DELIVERED")
        state = State(int(request.state))
        return await self._changed(
            request.tracking_id, lambda known: reported(_existing(known), state), timeout_ms
        )

    async def _changed(
        self, tracking_id: str, change: Callable[[Shipment | None], Shipment], timeout_ms: float
    ) -> shipping_pb2.Shipment:
        item = await self._shipments.update(
            tracking_id,
            lambda value: as_value(change(None if value is None else from_value(value))),
            timeout_ms=timeout_ms,
        )
        return _rendered(from_value(item.value))


def _existing(shipment: Shipment | None) -> Shipment:
    if shipment is None:
        raise NotThere("there is no shipment of this tracking id")
    return shipment


def _rendered(shipment: Shipment) -> shipping_pb2.Shipment:
    return shipping_pb2.Shipment(
        shipment_id=shipment.shipment_id,
        tracking_id=tracking_id_of(shipment.shipment_id),
        state=shipping_pb2.ShipmentState.ValueType(shipment.state),
        lines=[common_pb2.Line(product_id=id, quantity=count) for id, count in shipment.lines],
    )


SERVICE = Service(
    name="shipping",
    grpc_names=("shop.v1.ShippingService",),
    make=ShippingService,
    register=shipping_pb2_grpc.add_ShippingServiceServicer_to_server,
    tables=(SHIPMENTS,),
)
