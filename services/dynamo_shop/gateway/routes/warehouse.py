"""Warehouses and pick jobs, for staff. Cancellations and returns go through the order."""

from dynamo_shop.gateway.route import Route

_FIELDS = ("warehouse_id", "name", "latitude", "longitude", "regions")

COUNT_UNPACKED = Route(
    "GET /api/admin/unpacked-units",
    "warehouse.CountUnpacked",
    "administer",
    "Count the units that are sold and not packed yet.",
    accept=("product_ids",),
)
ROUTES = (
    COUNT_UNPACKED,
    Route(
        "GET /api/admin/warehouses", "warehouse.ListWarehouses", "administer", "List warehouses."
    ),
    Route(
        "PUT /api/admin/warehouses/{warehouse_id}",
        "warehouse.PutWarehouse",
        "administer",
        "Create or replace a warehouse.",
        accept=tuple(f"warehouse.{name}" for name in _FIELDS),
    ),
    Route(
        "GET /api/admin/pick-jobs",
        "warehouse.ListJobs",
        "administer",
        "List open pick jobs, oldest first.",
        accept=("limit", "page_token", "warehouse_id"),
    ),
    Route("GET /api/admin/pick-jobs/{job_id}", "warehouse.GetJob", "administer", "Get a pick job."),
    Route(
        "POST /api/admin/pick-jobs/{job_id}/advance",
        "warehouse.AdvanceJob",
        "administer",
        "Mark picks as picking or packed.",
        accept=("state", "warehouse_id"),
    ),
)
