"""Backtest forecasting methods, and simulate the stock policy with each.

The last FOLDS x 28 full days are held out. Each fold is forecast from the days before it, and
products are chosen by their sales before the first fold.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from dynamo_protos.shop.replenishment_pb2 import Forecast
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.purchases import DAY_MS, Purchase
from dynamo_shop.domain.settings import COVER_DAYS, LEAD_DAYS
from dynamo_shop.services.replenishment import forecasting
from dynamo_shop.services.replenishment.forecasting import HISTORY_DAYS, HORIZON_DAYS, WEEK, Series
from dynamo_shop.services.replenishment.logic import count_units_to_order, set_levels

FOLDS = 3
TEST_DAYS = FOLDS * HORIZON_DAYS
METHODS: dict[str, forecasting.Method] = {
    "Holt-Winters": forecasting.predict_holt_winters,
    "naive": forecasting.predict_last_day,
    "seasonal naive": forecasting.predict_last_week,
    "28-day mean": forecasting.predict_mean,
}


class ForecastScore(NamedTuple):
    daily_wape: float
    """The sum of absolute errors over the sum of demand."""
    weekly_wape: float
    weekly_mape: float
    """The mean relative error of weeks with demand."""
    fill_rate: float
    """The share of demanded units that were in stock."""
    stock_days: float
    """Mean stock, in days of mean demand."""


class Backtest(NamedTuple):
    products: int
    scores: dict[str, ForecastScore]


def run_backtest(purchases: Sequence[Purchase], products: int) -> Backtest:
    """Score the products that sold on the most days. Raises InvalidArgument."""
    end_day = max((each.at_ms for each in purchases), default=0) // DAY_MS
    series = forecasting.count_daily_units(purchases, end_day, HISTORY_DAYS + TEST_DAYS)
    days = {id: np.count_nonzero(units[:HISTORY_DAYS]) for id, units in series.items()}
    ids = sorted(filter(days.__getitem__, days), key=lambda id: -days[id])[:products]
    actual = np.array([series[id][HISTORY_DAYS:] for id in ids])
    if not actual.any():
        message = (
            f"a backtest needs products that sold both in and before the last {TEST_DAYS} days"
        )
        raise InvalidArgument("FILE", message)
    ends, scores = range(HISTORY_DAYS, HISTORY_DAYS + TEST_DAYS, HORIZON_DAYS), {}
    for name, method in METHODS.items():
        forecasts = [
            [forecasting.build_forecast(id, series[id][:end], method) for end in ends] for id in ids
        ]
        scores[name] = _score(forecasts, actual)
    return Backtest(len(ids), scores)


def simulate(forecasts: Sequence[Forecast], demand: Series) -> tuple[float, float]:
    """Return the units sold and the unit-days in stock. Stock starts at its target.

    Each evening may place an order, which arrives after the lead time. Unmet demand is lost.
    """
    plans = [set_levels(each, LEAD_DAYS.default, COVER_DAYS.default) for each in forecasts]
    on_hand, on_order, arrival, sold, held = plans[0].target_units, 0, -1, 0, 0
    for day, wanted in enumerate(map(int, demand)):
        sold += min(wanted, on_hand)
        on_hand = max(on_hand - wanted, 0)
        if day == arrival:
            on_hand, on_order = on_hand + on_order, 0
        held += on_hand
        if not on_order:
            on_order = count_units_to_order(plans[day // HORIZON_DAYS], on_hand)
            arrival = day + LEAD_DAYS.default
    return sold, held


def _score(forecasts: list[list[Forecast]], actual: Series) -> ForecastScore:
    predicted = [[units for each in folds for units in each.daily_units] for folds in forecasts]
    errors = np.array(predicted) - actual
    weeks, weekly_errors = (each.reshape(-1, WEEK).sum(axis=1) for each in (actual, errors))
    sold, held = np.sum(list(map(simulate, forecasts, actual, strict=False)), axis=0)
    return ForecastScore(
        daily_wape=abs(errors).sum() / actual.sum(),
        weekly_wape=abs(weekly_errors).sum() / actual.sum(),
        weekly_mape=(abs(weekly_errors[weeks > 0]) / weeks[weeks > 0]).mean(),
        fill_rate=sold / actual.sum(),
        stock_days=held / actual.sum(),
    )
