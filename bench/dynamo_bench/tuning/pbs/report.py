"""Terminal tables of predictions and staleness curves."""

from collections.abc import Sequence
from math import isnan
from typing import TYPE_CHECKING, NamedTuple

from rich.table import Table
from rich.text import Text

from dynamo.util.quantities import format_percentage
from dynamo_bench.harness.output import numeric_columns

if TYPE_CHECKING:  # keep numpy out of --help
    from dynamo.toolkit.staleness.wars import Prediction
    from dynamo_bench.harness.staleness_curve import StalenessCurve


class LatencyCheck(NamedTuple):
    """A measured median latency and the model's."""

    table: str
    operation: str
    quorum: int
    observed_ms: float
    model_ms: float

    @property
    def error(self) -> float:
        return self.model_ms / self.observed_ms - 1

    def as_json(self) -> dict[str, object]:
        return {**self._asdict(), "error": round(self.error, 5)}


def format_figure(value: float, spec: str) -> str:
    """NaN stands for requests that all fail."""
    return "-" if isnan(value) else format(value, spec)


def predictions_table(predictions: "Sequence[Prediction]", k: int) -> Table:
    has_failures = any(prediction.p_failed for prediction in predictions)
    table = Table(
        *numeric_columns("R", "W", "read p50", "p99.9 ms", "write p50", "p99.9 ms"),
        *numeric_columns("fresh at once", "99.9 % after ms", f"of last {k}, at least"),
        *(numeric_columns("fail") if has_failures else ()),
    )
    for prediction in predictions:
        table.add_row(
            str(prediction.r),
            str(prediction.w),
            *(format_figure(latency_ms, ",.2f") for latency_ms in prediction[2:6]),
            format_percentage(prediction.p_consistent_at_0, 2),
            format_figure(prediction.t_visibility_999_ms, ",.2f"),
            format_percentage(prediction.p_within_k, 2),
            *([format_percentage(prediction.p_failed)] if has_failures else []),
        )
    return table


def curves_table(curves: "Sequence[tuple[str, StalenessCurve]]", rmse_max: float) -> Table:
    """Each curve comes with the region of its reads, if there are regions."""
    table = Table(*numeric_columns("R", "W", "t ms", "stale reads", "predicted", "error"))
    for region, curve in curves:
        for step in curve.steps:
            shares = [format_percentage(step.observed, 2)]
            if step.model is not None:
                shares += [format_percentage(step.model, 2), f"{step.model - step.observed:+.2%}"]
            table.add_row(str(curve.r), str(curve.w), f"{step.t_ms:.0f}", *shares)
        reads = Text(f"{curve.reads:,} reads" + (f" in {region}" if region else ""))
        rmse = Text(
            format_percentage(curve.rmse, 2), "green" if curve.rmse < rmse_max else "bold red"
        )
        table.add_row("", "", "", reads, "RMSE", rmse)
        table.add_section()
    return table


def latencies_table(checks: Sequence[LatencyCheck], error_max: float) -> Table:
    table = Table("table", "", *numeric_columns("quorum", "median ms", "predicted", "error"))
    for each in checks:
        error = Text(f"{each.error:+.1%}", "green" if abs(each.error) <= error_max else "bold red")
        medians = f"{each.observed_ms:,.1f}", f"{each.model_ms:,.1f}"
        table.add_row(each.table, each.operation, str(each.quorum), *medians, error)
    return table
