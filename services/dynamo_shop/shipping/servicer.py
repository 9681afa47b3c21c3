"""gRPC handlers for `shop.v1.ShippingService`; see shipping.proto."""

from collections.abc import Callable

from dynamo_protos.shop import common_pb2, shipping_pb2, shipping_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.order_updates import OrderUpdates
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.shipping.logic import (
    Shipment,
    ShipmentState,
    apply_report,
    as_value,
    cancel_shipment,
    cost_of,
    create_shipment,
    from_value,
    tracking_id_of,
)
from dynamo_shop.store.tables import TableSpec

SHIPMENTS = TableSpec("shop_shipment", "strong")
"""Keyed by tracking id."""


class ShippingService(shipping_pb2_grpc.ShippingServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls = host.calls
        self._shipments = host.tables.strong(SHIPMENTS.name)
        self._orders = OrderUpdates(host.peers)

    @read_rpc
    async def GetQuote(
        self, request: shipping_pb2.GetQuoteRequest, timeout_ms: float
    ) -> shipping_pb2.GetQuoteResponse:
        return shipping_pb2.GetQuoteResponse(cost=as_message(cost_of(request.lines)))

    @write_rpc
    async def CreateShipment(
        self, request: shipping_pb2.CreateShipmentRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        id = request.shipment_id
        lines = [(each.product_id, each.quantity) for each in request.lines]
        return await self._update(
            tracking_id_of(id), lambda current: create_shipment(current, id, lines), timeout_ms
        )

    @write_rpc
    async def CancelShipment(
        self, request: shipping_pb2.CancelShipmentRequest, timeout_ms: float
    ) -> shipping_pb2.Shipment:
        id = request.shipment_id
        check_id("shipment_id", id)
        return await self._update(
            tracking_id_of(id), lambda current: cancel_shipment(current, id), timeout_ms
        )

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
        check_id("tracking_id", request.tracking_id)
        if int(request.state) not in (ShipmentState.IN_TRANSIT, ShipmentState.DELIVERED):
            raise InvalidArgument("state", "state must be IN_TRANSIT or DELIVERED")
        state, deadline = ShipmentState(int(request.state)), Deadline(timeout_ms)
        shipment = await self._update(
            request.tracking_id, lambda current: apply_report(_require(current), state), timeout_ms
        )
        if shipment.state == shipping_pb2.SHIPMENT_STATE_DELIVERED:
            with after_first_write():  # an order's shipment has the order's id
                await self._orders.record_delivery(shipment.shipment_id, deadline)
        return shipment

    async def _update(
        self, tracking_id: str, change: Callable[[Shipment | None], Shipment], timeout_ms: float
    ) -> shipping_pb2.Shipment:
        item = await self._shipments.update(
            tracking_id,
            lambda value: as_value(change(None if value is None else from_value(value))),
            timeout_ms=timeout_ms,
        )
        return _to_proto(from_value(item.value))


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
    )


SERVICE = Service(
    name="shipping",
    grpc_names=("shop.v1.ShippingService",),
    make=ShippingService,
    register=shipping_pb2_grpc.add_ShippingServiceServicer_to_server,
    tables=(SHIPMENTS,),
)
