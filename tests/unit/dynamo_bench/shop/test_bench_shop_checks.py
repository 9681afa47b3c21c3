"""The shop's chaos verdicts, kill schedule and rate search."""

from collections import Counter
from typing import Any

import pytest

from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.shop import latency
from dynamo_bench.shop.buyers import PRODUCT, Buyers, Purchase
from dynamo_bench.shop.checks import ShopState
from dynamo_bench.shop.kill_schedule import draw_kills
from dynamo_bench.shop.verdicts import build_verdicts
from dynamo_protos.shop import checkout_pb2, common_pb2, inventory_pb2, order_pb2

UNITS, PRICE = 3, 17_980_000_000
GOODS, HOLDS, MONEY, ENDS, ORDERS, MAILS, CAP = range(7)


def order(id: str, **fields: Any) -> order_pb2.Order:
    total = common_pb2.Money(currency_code="USD", units=17, nanos=980_000_000)
    lines = [order_pb2.OrderLine(product_id=PRODUCT, quantity=1)]
    return order_pb2.Order(order_id=id, payment_id=id, total=total, lines=lines, **fields)


def buyers() -> Buyers:
    """Two have bought, one was declined."""
    customers, request = Buyers([], None, None, 1), checkout_pb2.PlaceOrderRequest()  # type: ignore[arg-type]
    for id, state in (
        ("o1", checkout_pb2.CHECKOUT_STATE_CONFIRMED),
        ("o2", checkout_pb2.CHECKOUT_STATE_CONFIRMED),
        ("o3", checkout_pb2.CHECKOUT_STATE_FAILED),
    ):
        customers.purchases.append(
            Purchase(request, checkout_pb2.Checkout(order_id=id, state=state))
        )
    return customers


CONSISTENT = ShopState(
    orders=[order("o1"), order("o2")],
    stock=inventory_pb2.Stock(on_hand=1),
    abandoned_released=True,
    stages=Counter(done=2, failed=1),
    captured={"o1": PRICE, "o2": PRICE},
    open_authorizations=set(),
    mails={"o1": 1, "o2": 3},
    changed=0,
)


def failed_checks(state: ShopState, by: Buyers | None = None) -> list[int]:
    results = build_verdicts(UNITS, by or buyers(), state)
    return [number for number, verdict in enumerate(results) if not verdict.holds]


def test_consistent_shop_passes() -> None:
    assert failed_checks(CONSISTENT) == []


@pytest.mark.parametrize(
    ("change", "failures"),
    [
        ({"stock": inventory_pb2.Stock(on_hand=2)}, [GOODS]),
        ({"stock": inventory_pb2.Stock(on_hand=1, held=1)}, [HOLDS]),
        ({"abandoned_released": False}, [HOLDS]),
        ({"captured": {"o1": PRICE, "o2": 2 * PRICE}}, [MONEY]),
        ({"captured": {"o1": PRICE, "o2": PRICE, "o3": PRICE}}, [MONEY]),
        ({"open_authorizations": {"o3"}}, [MONEY]),
        ({"stages": Counter(done=2, undoing=1)}, [ENDS]),
        ({"changed": 1}, [ORDERS]),
        ({"redemptions": 1}, [CAP]),
        (
            {"orders": [order("o1"), order("o2", state="ORDER_STATE_CANCELLED")]},
            [GOODS, MONEY, ORDERS],
        ),
        (
            {
                "orders": [
                    order("o1"),
                    order("o2", refunds=[{"payment_id": "o2", "amount": {"units": 1}}]),
                ]
            },
            [MONEY],
        ),
        ({"orders": [order("o1"), order("o2"), order("o4")]}, [GOODS, MONEY, ORDERS, MAILS]),
        ({"mails": {"o1": 1}}, [MAILS]),
        ({"mails": {"o1": 1, "o2": 1, "o3": 1}}, [MAILS]),
    ],
)
def test_each_check_can_fail(change: dict[str, Any], failures: list[int]) -> None:
    assert failed_checks(CONSISTENT._replace(**change)) == failures


def test_missing_or_unexpected_responses_fail() -> None:
    for name, value in (("unanswered", 1), ("unexpected_errors", ["INTERNAL: oh"])):
        unhappy = buyers()
        setattr(unhappy, name, value)
        assert failed_checks(CONSISTENT, unhappy) == [ENDS]


def test_every_process_is_killed_before_any_repeats() -> None:
    names = ["shop", "vault", "n1", "n2"]
    plan = draw_kills(7, 60, 10, names)
    assert plan == draw_kills(7, 60, 10, names)
    assert {kill.name for kill in plan[:4]} == set(names) == {kill.name for kill in plan[4:8]}
    assert [kill.at_s for kill in plan] == sorted(kill.at_s for kill in plan)
    assert plan[-1].at_s < 60
    assert draw_kills(7, 60, 0, names) == []


@pytest.mark.parametrize(("limit", "expected"), [(29.0, 25.0), (48.0, 45.0), (100.0, 95.0)])
async def test_search_finds_the_highest_passing_rate(limit: float, expected: float) -> None:
    tried: list[float] = []

    async def try_rate(rate: float) -> bool:
        tried.append(rate)
        return rate <= limit

    await latency.search_max_rate(latency.LatencyPlan(rate=20), try_rate)
    best = max([20.0, *(rate for rate in tried if rate <= limit)])
    assert expected - 4 <= best <= limit
    assert len(tried) <= 7


def test_rate_must_meet_every_target_without_failures() -> None:
    def result(
        checkout_ms: float, add_ms: float, search_ms: float = 99, errors: int = 0
    ) -> latency.RateResult:
        def stats(p99_ms: float) -> LatencyStats:
            return LatencyStats(100, 50.0, p99_ms / 2, p99_ms, p99_ms, {"LATE": errors})

        p99s_ms = {"checkout": checkout_ms, "add": add_ms, "search": search_ms}
        return latency.RateResult(20, {action: stats(ms) for action, ms in p99s_ms.items()})

    assert result(499, 49).holds
    assert not any(
        each.holds
        for each in (result(500, 49), result(499, 50), result(1, 1, 100), result(1, 1, errors=1))
    )
