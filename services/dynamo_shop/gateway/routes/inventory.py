"""Stock, for staff."""

from dynamo_shop.gateway.route import REQUEST_ID, Route

_PRODUCT = "/api/admin/stock/{product_id}"

ROUTES = (
    Route(
        "GET /api/admin/stock",
        "inventory.ListStock",
        "administer",
        "List the stock of all products.",
        accept=("limit", "page_token", "only_short", "omit_removed"),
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
        bind={"request_id": REQUEST_ID, "require_product": lambda _: True},
    ),
    Route(
        f"POST {_PRODUCT}/transfers",
        "inventory.Transfer",
        "administer",
        "Move units between warehouses.",
        accept=("from_warehouse_id", "to_warehouse_id", "quantity"),
        bind={"request_id": REQUEST_ID},
    ),
    Route(
        f"PUT {_PRODUCT}/quotas/{{channel}}",
        "inventory.SetQuota",
        "administer",
        "Set units aside for a sales channel. Without units, remove its quota.",
        accept=("units",),
        bind={"request_id": REQUEST_ID},
    ),
    Route(
        f"PUT {_PRODUCT}/reorder-point",
        "inventory.SetReorderPoint",
        "administer",
        "Set the level at which stock is low.",
        accept=("units",),
    ),
)
