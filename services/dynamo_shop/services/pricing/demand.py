"""Demand pricing: a clamped multiplier from the last hour's sales of a product."""

from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import NamedTuple, TypeAlias

from dynamo_client import Table
from dynamo_protos.shop import order_pb2, pricing_pb2
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import Money
from dynamo_shop.domain.orders import is_cancelled
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.services.pricing.basket import parse_decimal, scale
from dynamo_shop.store.tables import TableSpec

SALES = TableSpec("shop_demand", "lww", {"ttl": "2h"})
"""Key: product id. Sort key: time and order id, so a repeated event overwrites itself."""
WINDOW_MS = 3_600_000
POLICIES_MAX = 1_000
"""Each enabled policy costs one query per update."""
SALES_MAX = 10_000
"""Orders read per product and update; further ones do not raise the price."""

_STEP = Decimal("0.01")


class Demand(NamedTuple):
    target_per_hour: int
    sensitivity: Decimal
    low: Decimal
    high: Decimal
    multiplier: Decimal

    def compute_multiplier(self, sold: int) -> Decimal:
        raw = 1 + self.sensitivity * (Decimal(sold) / self.target_per_hour - 1)
        return min(max(raw.quantize(_STEP), self.low), self.high)


Demands: TypeAlias = Mapping[str, Demand]
"""The enabled policies, by product id."""


def parse_policies(stored: pricing_pb2.DemandPolicyList) -> Demands:
    if len(stored.policies) > POLICIES_MAX:
        raise LimitExceeded(f"{POLICIES_MAX:,} products may have demand pricing; disable one first")
    return {policy.product_id: _parse_policy(policy) for policy in stored.policies}


def _parse_policy(policy: pricing_pb2.DemandPolicy) -> Demand:
    check_id("product_id", policy.product_id)
    if is_offer(policy.product_id):
        raise InvalidArgument("product_id", "a seller sets an offer's price; choose a product")
    if policy.target_per_hour < 1:
        raise InvalidArgument(
            "target_per_hour", f"target_per_hour must be positive, got {policy.target_per_hour}"
        )
    low = parse_decimal("min_multiplier", policy.min_multiplier or "1", "0.5", "1")
    high = parse_decimal("max_multiplier", policy.max_multiplier or "1.25", "1", "3")
    return Demand(
        policy.target_per_hour,
        parse_decimal("sensitivity", policy.sensitivity or "0.1", "0", "10"),
        low,
        high,
        min(max(Decimal(policy.multiplier or 1), low), high),
    )


def apply_demand(demands: Demands, product_id: str, list_price: Money) -> Money:
    demand, price = demands.get(product_id), list_price.rounded()
    return price if demand is None else scale(price, demand.multiplier)


async def record_sales(table: Table, demands: Demands, orders: Iterable[order_pb2.Order]) -> None:
    """Store each order's sales, or remove them if it is cancelled."""
    for order in orders:
        for line in order.lines:
            if line.product_id in demands:
                sort_key = f"{order.placed_ms:015}/{order.order_id}"
                if is_cancelled(order):
                    await table.delete(line.product_id, sort_key=sort_key)
                else:
                    await table.put(line.product_id, line.quantity, sort_key=sort_key)


async def count_sold(table: Table, product_id: str, now_ms: int) -> int:
    sales = table.query(product_id, start=f"{now_ms - WINDOW_MS:015}", limit=SALES_MAX)
    return sum([int(entry.value) async for entry in sales])
