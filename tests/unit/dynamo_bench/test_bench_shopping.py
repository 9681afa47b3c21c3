"""The judges of a shop that was bought out can each say no; and how the best rate is found."""

from collections import Counter
from typing import Any

import pytest

from dynamo_bench.harness.measure import Figures
from dynamo_bench.shop import latency
from dynamo_bench.shop.buyers import PRODUCT, Buyers, Purchase
from dynamo_bench.shop.checks import Seen
from dynamo_bench.shop.kill_schedule import drawn
from dynamo_bench.shop.verdicts import verdicts
from dynamo_protos.shop import checkout_pb2, common_pb2, inventory_pb2, order_pb2

UNITS, PRICE = 3, 17_980_000_000
GOODS, HOLDS, MONEY, ENDS, ORDERS, MAILS = range(6)


def order(id: str) -> order_pb2.Order:
    total = common_pb2.Money(currency_code="USD", units=17, nanos=980_000_000)
    lines = [order_pb2.OrderLine(product_id=PRODUCT, quantity=1)]
    return order_pb2.Order(order_id=id, payment_id=id, total=total, lines=lines)


def buyers() -> Buyers:
    """Two have bought, one was declined."""
    made, nobody = Buyers([], None, None, 1), checkout_pb2.PlaceOrderRequest()  # type: ignore[arg-type]
    for id, state in (
        ("o1", checkout_pb2.CHECKOUT_STATE_CONFIRMED),
        ("o2", checkout_pb2.CHECKOUT_STATE_CONFIRMED),
        ("o3", checkout_pb2.CHECKOUT_STATE_FAILED),
    ):
        made.purchases.append(Purchase(nobody, checkout_pb2.Checkout(order_id=id, state=state)))
    return made


WELL = Seen(
    orders=[order("o1"), order("o2")],
    stock=inventory_pb2.Stock(on_hand=1),
    is_lying_free=True,
    stages=Counter(done=2, failed=1),
    captured={"o1": PRICE, "o2": PRICE},
    aside=set(),
    mails={"o1": 1, "o2": 3},
    changed=0,
)


def broken(seen: Seen, by: Buyers | None = None) -> list[int]:
    """Which promises were not kept."""
    found = verdicts(UNITS, by or buyers(), seen)
    return [number for number, verdict in enumerate(found) if not verdict.holds]


def test_a_shop_that_kept_its_promises() -> None:
    assert broken(WELL) == []


@pytest.mark.parametrize(
    ("change", "promises"),
    [
        ({"stock": inventory_pb2.Stock(on_hand=2)}, [GOODS]),
        ({"stock": inventory_pb2.Stock(on_hand=1, held=1)}, [HOLDS]),
        ({"is_lying_free": False}, [HOLDS]),
        ({"captured": {"o1": PRICE, "o2": 2 * PRICE}}, [MONEY]),
        ({"captured": {"o1": PRICE, "o2": PRICE, "o3": PRICE}}, [MONEY]),
        ({"aside": {"o3"}}, [MONEY]),
        ({"stages": Counter(done=2, undoing=1)}, [ENDS]),
        ({"changed": 1}, [ORDERS]),
        ({"orders": [order("o1"), order("o2"), order("o4")]}, [GOODS, MONEY, ORDERS, MAILS]),
        ({"mails": {"o1": 1}}, [MAILS]),
        ({"mails": {"o1": 1, "o2": 1, "o3": 1}}, [MAILS]),
    ],
)
def test_each_promise_can_be_broken(change: dict[str, Any], promises: list[int]) -> None:
    assert broken(WELL._replace(**change)) == promises


def test_customers_without_an_answer_or_with_a_strange_one_are_told() -> None:
    for name, value in (("unanswered", 1), ("refusals", ["INTERNAL: oh"])):
        unhappy = buyers()
        setattr(unhappy, name, value)
        assert broken(WELL, unhappy) == [ENDS]


def test_everybody_is_killed_once_before_anybody_twice() -> None:
    names = ["shop", "vault", "n1", "n2"]
    plan = drawn(7, 60, 10, names)
    assert plan == drawn(7, 60, 10, names)
    assert {kill.name for kill in plan[:4]} == set(names) == {kill.name for kill in plan[4:8]}
    assert [kill.at_s for kill in plan] == sorted(kill.at_s for kill in plan)
    assert plan[-1].at_s < 60
    assert drawn(7, 60, 0, names) == []


@pytest.mark.parametrize(("most", "found"), [(29.0, 25.0), (48.0, 45.0), (100.0, 95.0)])
async def test_the_highest_rate_is_found_by_steps_and_halves(most: float, found: float) -> None:
    tried: list[float] = []

    async def cell(rate: float) -> bool:
        tried.append(rate)
        return rate <= most

    await latency.climb(latency.Plan(rate=20), cell)
    best = max([20.0, *(rate for rate in tried if rate <= most)])
    assert found - 4 <= best <= most
    assert len(tried) <= 7


def test_a_cell_holds_only_with_both_and_without_failures() -> None:
    def cell(checkout_ms: float, add_ms: float, errors: int = 0) -> latency.Cell:
        def figures(p99_ms: float) -> Figures:
            return Figures(100, 50.0, p99_ms / 2, p99_ms, p99_ms, {"LATE": errors})

        return latency.Cell(20, {"checkout": figures(checkout_ms), "add": figures(add_ms)})

    assert cell(499, 49).holds
    assert not any(each.holds for each in (cell(500, 49), cell(499, 50), cell(1, 1, errors=1)))
