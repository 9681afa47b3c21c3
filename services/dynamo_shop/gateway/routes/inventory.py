"""Stock, for staff."""

from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE, check_id
from dynamo_shop.gateway.route import REQUEST_ID, Route
from dynamo_shop.gateway.visit import Visit

_PRODUCT = "/api/admin/stock/{product_id}"


def _check_first(rpc: str, field: str = "") -> Callable[[Visit, Any], Awaitable[Message]]:
    """The inventory accepts any ids, so a typing mistake would put units where nobody looks."""

    async def call(visit: Visit, request: Any) -> Message:
        await visit.call("catalog.GetProduct", product_id=request.product_id, even_removed=True)
        if field and (id := getattr(request, field)) not in ("", DEFAULT_WAREHOUSE):
            check_id(field, id)
            known = (await visit.call("warehouse.ListWarehouses")).warehouses
            if all(each.warehouse_id != id for each in known):
                raise InvalidArgument(field, f"unknown warehouse {id!r}; create it first")
        response: Message = await visit.call(rpc, request)
        return response

    return call


ROUTES = (
    Route(
        "GET /api/admin/stock",
        "inventory.ListStock",
        "administer",
        "List the stock of all products.",
        accept=("limit", "page_token", "only_short"),
    ),
    Route(
        "GET /api/admin/availability",
        "inventory.GetAvailability",
        "administer",
        "Get the stock of some products.",
        accept=("product_ids", "channel"),
    ),
    Route(
        f"POST {_PRODUCT}/adjustments",
        "inventory.Adjust",
        "administer",
        "Add units to a warehouse, or remove them.",
        accept=("difference", "warehouse_id", "expected_on_hand", "validate_only"),
        bind={"request_id": REQUEST_ID},
        handler=_check_first("inventory.Adjust", "warehouse_id"),
    ),
    Route(
        f"POST {_PRODUCT}/transfers",
        "inventory.Transfer",
        "administer",
        "Move units between warehouses.",
        accept=("from_warehouse_id", "to_warehouse_id", "quantity"),
        bind={"request_id": REQUEST_ID},
        handler=_check_first("inventory.Transfer", "to_warehouse_id"),
    ),
    Route(
        f"PUT {_PRODUCT}/quotas/{{channel}}",
        "inventory.SetQuota",
        "administer",
        "Set units aside for a sales channel. Without units, remove its quota.",
        accept=("units",),
        bind={"request_id": REQUEST_ID},
        handler=_check_first("inventory.SetQuota"),
    ),
    Route(
        f"PUT {_PRODUCT}/reorder-point",
        "inventory.SetReorderPoint",
        "administer",
        "Set the level at which stock is low.",
        accept=("units",),
        handler=_check_first("inventory.SetReorderPoint"),
    ),
)
