"""Predictions and curves for a person."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.table import Table
from rich.text import Text

from dynamo_bench.reports.terminal import numbers

if TYPE_CHECKING:  # numpy is not for those who only want help
    from dynamo_bench.tuning.pbs.curve import Curve
    from dynamo_bench.tuning.pbs.wars import Cell


def cells_table(found: "Sequence[Cell]", k: int) -> Table:
    """Latencies of R beside R, those of W beside W, and what both do together."""
    table = Table(
        *numbers("R", "W", "read p50", "p99.9 ms", "write p50", "p99.9 ms"),
        *numbers("fresh at once", "99.9 % after ms", f"of last {k}"),
    )
    for cell in found:
        table.add_row(
            str(cell.r),
            str(cell.w),
            f"{cell.read_p50_ms:,.2f}",
            f"{cell.read_p999_ms:,.2f}",
            f"{cell.write_p50_ms:,.2f}",
            f"{cell.write_p999_ms:,.2f}",
            f"{cell.p_consistent_at_0:.2%}",
            f"{cell.t_visibility_999_ms:,.2f}",
            f"{cell.p_within_k:.2%}",
        )
    return table


def curves_table(found: "Sequence[Curve]", rmse_max: float) -> Table:
    """Stale reads over t, measured and predicted, with how far the model is off."""
    table = Table(*numbers("R", "W", "t ms", "stale reads", "by the model", "off by"))
    for curve in found:
        for step in curve.steps:
            shares = [f"{step.observed:.2%}"]
            if step.model is not None:
                shares += [f"{step.model:.2%}", f"{step.model - step.observed:+.2%}"]
            table.add_row(str(curve.r), str(curve.w), f"{step.t_ms:.0f}", *shares)
        style = "green" if curve.rmse < rmse_max else "bold red"
        table.add_row(
            "", "", "", f"{curve.reads:,} reads", "RMSE", Text(f"{curve.rmse:.2%}", style)
        )
        table.add_section()
    return table
