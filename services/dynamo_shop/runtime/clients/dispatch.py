"""Hand a paid order to the warehouse, if there is one, and then to the carrier."""

from dynamo_protos.shop import shipping_pb2, shipping_pb2_grpc, warehouse_pb2, warehouse_pb2_grpc
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.order_accounts import find_hold
from dynamo_shop.domain.orders import lines_of, list_parcel_lines
from dynamo_shop.domain.settings import (
    CANCEL_WINDOW_S,
    DEMO_FULFILMENT,
    MANUAL_PICKING,
    PICK_DELAY_S,
)
from dynamo_shop.runtime.flags import Flags
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.util.deadline import Deadline


class Dispatcher:
    """Every method is idempotent and may raise PeerFailed."""

    def __init__(self, peers: Peers) -> None:
        self._has_warehouse = not peers.missing("warehouse")
        self._warehouse = peers.stub("warehouse", warehouse_pb2_grpc.WarehouseServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

    async def dispatch(self, order: Order, deadline: Deadline) -> str:
        """Return the tracking id, or an empty string while the order is not packed.

        No carrier is booked if staff have named one. An order on hold gets no pick job, and ships
        only if it is already packed.
        """
        id = order.order_id
        is_held = bool(find_hold(order))
        if is_held or self._has_warehouse:
            job = await (
                self._find_job(id, deadline) if is_held else self._create_job(order, deadline)
            )
            if job.state == warehouse_pb2.JOB_STATE_CANCELLED:
                message = f"the pick job of order {id!r} is cancelled"
                raise PeerFailed("FAILED_PRECONDITION", "JOB_CANCELLED", message, unknown=False)
            if job.state != warehouse_pb2.JOB_STATE_PACKED:
                return ""
        option = "" if order.tracking.carrier else order.shipping_option
        request = shipping_pb2.CreateShipmentRequest(
            shipment_id=id, address=order.address, lines=list_parcel_lines(order), option=option
        )
        shipment = await call_peer(self._shipping.CreateShipment, request, deadline.left_ms())
        return str(shipment.tracking_id)

    async def pack(self, order: Order, deadline: Deadline) -> None:
        """Record that staff have packed the order. It may fail with JOB_CANCELLED."""
        if self._has_warehouse:
            await self._create_job(order, deadline)
            request = warehouse_pb2.AdvanceJobRequest(
                job_id=order.order_id, state=warehouse_pb2.JOB_STATE_PACKED
            )
            await call_peer(self._warehouse.AdvanceJob, request, deadline.left_ms())

    async def cancel_job(self, order_id: str, deadline: Deadline) -> None:
        """Stop the order from being packed. The reason is ALREADY_PACKED if it is too late."""
        if self._has_warehouse:
            request = warehouse_pb2.CancelJobRequest(job_id=order_id)
            await call_peer(self._warehouse.CancelJob, request, deadline.left_ms())

    async def find_picks(self, order_id: str, deadline: Deadline) -> list[warehouse_pb2.Pick]:
        """Return the order's lines by warehouse, or nothing if it was never routed."""
        return list((await self._find_job(order_id, deadline)).picks)

    async def _find_job(self, order_id: str, deadline: Deadline) -> warehouse_pb2.PickJob:
        """Return an empty job if there is none."""
        if self._has_warehouse:
            with ignore_reasons("NOT_FOUND"):
                request = warehouse_pb2.GetJobRequest(job_id=order_id)
                return await call_peer(self._warehouse.GetJob, request, deadline.left_ms())
        return warehouse_pb2.PickJob()

    async def _create_job(self, order: Order, deadline: Deadline) -> warehouse_pb2.PickJob:
        request = warehouse_pb2.CreateJobRequest(
            job_id=order.order_id, address=order.address, lines=lines_of(order)
        )
        # Callers that name no option, such as Online Boutique, expect prompt shipment.
        request.has_cancel_window = bool(order.shipping_option)
        return await call_peer(self._warehouse.CreateJob, request, deadline.left_ms())


def find_packing_delay_ms(
    flags: Flags, has_cancel_window: bool, is_demo: bool = True
) -> int | None:
    """Return how long after dispatch the simulated worker packs, or None if staff do.

    Outside the demo it still serves callers that name no shipping option, and a shop that has set
    its pace.
    """
    if flags.get(MANUAL_PICKING) or not flags.get(DEMO_FULFILMENT):
        return None
    if has_cancel_window and not is_demo and not flags.get(PICK_DELAY_S):
        return None
    window_s = flags.get(CANCEL_WINDOW_S) if has_cancel_window else 0
    return int(max(flags.get(PICK_DELAY_S), window_s) * 1000)
