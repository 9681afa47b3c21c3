"""Check the ids of other services' records: a typing mistake would put units where nobody looks.

A deployment without that service accepts every id.
"""

from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, warehouse_pb2, warehouse_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE, check_id
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.util.deadline import Deadline

_NO_SERVICE = ("PEER_MISSING", "UNIMPLEMENTED")


async def is_unknown_product(
    peers: Peers, id: str, deadline: Deadline, *, even_removed: bool
) -> bool:
    """Raises PeerFailed."""
    catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
    request = catalog_pb2.GetProductRequest(product_id=id, even_removed=even_removed)
    with ignore_reasons("NOT_FOUND"):
        with ignore_reasons(*_NO_SERVICE):
            await call_peer(catalog.GetProduct, request, deadline.left_ms())
        return False
    return True


async def check_warehouse(peers: Peers, field: str, id: str, deadline: Deadline) -> None:
    """An empty id means the default warehouse. Raises InvalidArgument or PeerFailed."""
    if id in ("", DEFAULT_WAREHOUSE):
        return
    check_id(field, id)
    stub = peers.stub("warehouse", warehouse_pb2_grpc.WarehouseServiceStub)
    with ignore_reasons(*_NO_SERVICE):
        request = warehouse_pb2.ListWarehousesRequest()
        known = await call_peer(stub.ListWarehouses, request, deadline.left_ms())
        if all(each.warehouse_id != id for each in known.warehouses):
            raise InvalidArgument(field, f"unknown warehouse {id!r}; create it first")
