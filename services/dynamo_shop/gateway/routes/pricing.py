"""Prices, and the staff's promotions, tax table and demand policies."""

from dynamo_protos.shop import catalog_pb2, common_pb2, pricing_pb2
from dynamo_shop.gateway.route import ALL, Route
from dynamo_shop.gateway.visit import Visit


async def _get_price(visit: Visit, request: catalog_pb2.GetProductRequest) -> common_pb2.Money:
    product = await visit.call("catalog.GetProduct", request)
    line = pricing_pb2.BasketLine(product_id=product.product_id, list_price=product.price)
    price: common_pb2.Money = (await visit.call("pricing.GetPrices", lines=[line])).prices[0]
    return price


ROUTES = (
    Route(
        "GET /api/products/{product_id}/price",
        "",
        "browse",
        "Get a product's current price, with its demand multiplier.",
        accept=("market",),
        handler=_get_price,
        request=catalog_pb2.GetProductRequest,
        response=common_pb2.Money,
    ),
    Route(
        "GET /api/products/{product_id}/price-history",
        "pricing.GetPriceHistory",
        "browse",
        "List a product's price changes.",
        cache_s=30,
    ),
    Route("GET /api/admin/promotions", "pricing.ListPromotions", "administer", "List promotions."),
    Route(
        "PUT /api/admin/promotions/{promotion_id}",
        "pricing.PutPromotion",
        "administer",
        "Create or replace a promotion.",
        accept=ALL,
    ),
    Route(
        "DELETE /api/admin/promotions/{promotion_id}",
        "pricing.DeletePromotion",
        "administer",
        "Delete a promotion.",
    ),
    Route("GET /api/admin/tax", "pricing.GetTaxTable", "administer", "Get the tax table."),
    Route(
        "PUT /api/admin/tax",
        "pricing.PutTaxTable",
        "administer",
        "Replace the tax table.",
        accept=ALL,
    ),
    Route(
        "GET /api/admin/demand",
        "pricing.ListDemandPolicies",
        "administer",
        "List the products with demand pricing.",
    ),
    Route(
        "PUT /api/admin/demand/{product_id}",
        "pricing.PutDemandPolicy",
        "administer",
        "Enable or disable demand pricing for a product.",
        accept=ALL,
    ),
)
