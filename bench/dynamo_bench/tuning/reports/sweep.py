"""Charts for the sweep results of one workload and one delay matrix."""

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter, MaxNLocator, NullLocator

from dynamo.util.quantities import format_decimal
from dynamo_bench.harness.ladder import LoadStep
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.result import BenchResult
from dynamo_bench.tuning.choices import estimate_staleness
from dynamo_bench.tuning.reports.drawing import TEXT_PT, Chart, Palette, add_grid, create_figure
from dynamo_bench.tuning.reports.labels import Point, draw_labels

STALE_MIN = 1e-4
"""Smaller stale fractions cannot be told from zero and are drawn at this value."""
STALE_SCALE_MIN = 0.01
"""Minimum extent of a staleness axis, so that negligible values look negligible."""
ROW_IN = 0.3
FAULTS = {
    "none": "no fault",
    "node-down": "node down",
    "slow-node": "slow node",
    "lossy": "lossy links",
    "zone-cut": "zone isolated",
}
LINEAR_RANGE_MAX = 20
"""Latency axes become logarithmic when max / min exceeds this."""


class Mark(NamedTuple):
    """How one configuration's point is drawn."""

    label: str
    r: int
    has_overlap: bool
    is_key: bool = False
    """Whether its label is placed before all others."""


def build_charts(results: Sequence[BenchResult]) -> dict[str, Chart]:
    """Return the charts that have data, by name."""
    charts: dict[str, Chart] = {}
    for n in sorted({result.setup.n for result in results}):
        healthy = [
            result for result in results if result.setup.n == n and result.setup.fault == "none"
        ]
        stale = [
            result for result in healthy if result.curve and result.setup.r + result.setup.w <= n
        ]
        if healthy:
            charts[f"throughput n{n}"] = partial(plot_throughput, healthy)
            if all(result.ladder for result in healthy):
                charts[f"load n{n}"] = partial(plot_load, healthy)
            charts[f"trade n{n}"] = partial(plot_tradeoff, healthy)
        if stale:
            charts[f"staleness n{n}"] = partial(plot_staleness, stale)
    if len({result.setup.fault for result in results}) > 1:
        charts["faults"] = partial(plot_faults, results)
    return charts


def plot_throughput(results: Sequence[BenchResult], palette: Palette) -> Figure:
    """Plot read and write p99 against peak throughput."""
    fig, ((reads, writes),) = create_figure(columns=2)
    for axes, title, select in ((reads, "Reads", _reading), (writes, "Writes", _writing)):
        axes.set_title(title)
        shown = [result for result in results if select(result).operations]
        points = [(_peak_rate(result), select(result).p99_ms) for result in shown]
        best = [(-x, y) for x, y in pareto_front([(-x, y) for x, y in points])]
        _scatter(axes, points, _list_marks(shown), palette, best)
        axes.set_xlabel("peak operations/s")
        axes.xaxis.set_major_locator(MaxNLocator(nbins=5))  # more labels would overlap
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}"))
    reads.set_ylabel("99th percentile, ms")
    return fig


def plot_load(results: Sequence[BenchResult], palette: Palette) -> Figure:
    """Plot p99 against load for one N: a panel per R, a line per W."""
    by_r = _by_r(results)
    fig, (row,) = create_figure(columns=len(by_r))
    for axes, (r, group) in zip(row, by_r.items(), strict=True):
        axes.sharey(row[0])
        axes.set_yscale("log")
        for result in group:
            loads: list[LatencyStats | LoadStep] = [result.total, *result.ladder]
            points = [(at.ops_per_s, at.p99_ms) for at in loads if at.p99_ms]
            style = {"marker": "o", "color": palette.series(result.setup.w)}
            axes.plot(*zip(*points, strict=True), label=f"W={result.setup.w}", **style)
        axes.set_title(f"R={r}")
        axes.set_xlim(0, 1.1 * max(1, *map(_peak_rate, results)))
        axes.xaxis.set_major_locator(MaxNLocator(nbins=max(2, 9 // len(by_r))))
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}"))
        axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: format_decimal(value, 6)))
        axes.yaxis.set_minor_formatter(FuncFormatter(_format_minor_tick))
        axes.label_outer()
        add_grid(axes, palette)
    fig.legend(handles=row[0].lines, loc="outside upper right", ncols=len(by_r[min(by_r)]))
    fig.supxlabel("operations per second", size=TEXT_PT, color=palette.muted)
    row[0].set_ylabel("99th percentile, ms")
    return fig


def plot_tradeoff(results: Sequence[BenchResult], palette: Palette) -> Figure:
    points = [(_stale_at_once(result), result.total.p99_ms) for result in results]
    return plot_marks(
        points, _list_marks(results), "99th percentile of all operations, ms", palette
    )


def plot_marks(
    points: Sequence[Point],
    marks: Sequence[Mark],
    y_label: str,
    palette: Palette,
    x_label: str = "reads right after a write that miss it",
) -> Figure:
    """Plot p99 against staleness, with the Pareto front."""
    fig, ((axes,),) = create_figure()
    points = [(max(share, STALE_MIN), p99_ms) for share, p99_ms in points]
    best = pareto_front(points)
    axes.step(*zip(*best, strict=True), where="post", color=palette.muted, alpha=0.5, zorder=1)
    axes.set_xscale("log")
    axes.set_xlim(STALE_MIN / 5, 2)  # leaves room for labels on both sides of the first column
    axes.xaxis.set_major_formatter(FuncFormatter(_format_share))
    axes.xaxis.set_minor_locator(NullLocator())
    _scatter(axes, points, marks, palette, best, stairs=best)
    axes.set_xlabel(x_label)
    axes.set_ylabel(y_label)
    return fig


def pareto_front(points: Sequence[Point]) -> list[Point]:
    """Return the non-dominated points, minimizing both coordinates, sorted by x."""
    frontier: list[Point] = []
    for point in sorted(set(points)):
        if not frontier or point[1] < frontier[-1][1]:
            frontier.append(point)
    return frontier


def plot_staleness(results: Sequence[BenchResult], palette: Palette) -> Figure:
    """Plot stale reads against write age: dots are measured, lines are modelled."""
    by_r = _by_r(results)
    fig, (row,) = create_figure(columns=len(by_r))
    highest = max(
        (max(step.observed, step.model or 0) for c in results if c.curve for step in c.curve.steps),
        default=0.0,
    )
    for axes, (r, group) in zip(row, by_r.items(), strict=True):
        for result in group:
            assert result.curve, "the caller selects results with a curve"
            colour, steps = palette.series(result.setup.w), result.curve.steps
            observed = [(step.t_ms, step.observed) for step in steps]
            expected = [(step.t_ms, step.model) for step in steps if step.model is not None]
            style = {"color": colour, "clip_on": False}
            axes.plot(*zip(*observed, strict=True), "o", label=f"W={result.setup.w}", **style)
            if expected:
                axes.plot(*zip(*expected, strict=True), **style)
        axes.set_title(f"R={r}")
        axes.set_xscale("symlog", linthresh=1)
        axes.set_xlim(left=0)
        axes.set_ylim(0, max(1.08 * highest, STALE_SCALE_MIN))
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: format_decimal(value, 6)))
        axes.yaxis.set_major_formatter(FuncFormatter(_format_share))
        add_grid(axes, palette)
        axes.legend()
    fig.supxlabel("ms since the write was acknowledged", size=TEXT_PT, color=palette.muted)
    row[0].set_ylabel("reads that miss the write")
    _add_legend(fig, palette, [("o", "", "measured"), ("", "-", "by the model")])
    return fig


def plot_faults(results: Sequence[BenchResult], palette: Palette) -> Figure:
    """Plot a heat map of failures by configuration and fault."""
    columns = sorted(
        {result.setup.fault for result in results}, key=lambda name: (name != "none", name)
    )
    rows = list(dict.fromkeys(format_quorums(result, results) for result in results))
    fig, ((axes,),) = create_figure(height_in=0.7 + ROW_IN * len(rows))
    for result in results:
        x, y = columns.index(result.setup.fault), rows.index(format_quorums(result, results))
        shade = {"facecolor": palette.bad, "alpha": 0.75 * min(1.0, result.failed_share**0.5)}
        axes.axvspan(x - 0.48, x + 0.48, *_band(y, len(rows)), linewidth=0, **shade)
        axes.text(x, y, _format_success_rate(result), ha="center", va="center")
    axes.set_xlim(-0.5, len(columns) - 0.5)
    axes.set_ylim(len(rows) - 0.5, -0.5)
    axes.set_xticks(range(len(columns)), [FAULTS.get(name, name) for name in columns])
    axes.set_yticks(range(len(rows)), rows)
    axes.xaxis.tick_top()
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)
    return fig


def format_quorums(result: BenchResult, among: Sequence[BenchResult]) -> str:
    """Return a label such as `R1 W2`, including N only if it varies."""
    copies = f"N{result.setup.n} " if len({other.setup.n for other in among}) > 1 else ""
    return f"{copies}R{result.setup.r} W{result.setup.w}"


def _by_r(results: Sequence[BenchResult]) -> dict[int, list[BenchResult]]:
    rs = sorted({result.setup.r for result in results})
    return {r: [result for result in results if result.setup.r == r] for r in rs}


def _list_marks(results: Sequence[BenchResult]) -> list[Mark]:
    return [
        Mark(format_quorums(at, results), at.setup.r, at.setup.r + at.setup.w > at.setup.n)
        for at in results
    ]


def _scatter(
    axes: Axes,
    points: Sequence[Point],
    marks: Sequence[Mark],
    palette: Palette,
    best: Sequence[Point],
    stairs: Sequence[Point] = (),
) -> None:
    """Draw a point per mark, filled if R + W > N. Labels of `best` have priority."""
    named = list(zip(points, marks, strict=True))
    for point, mark in named:
        colour = palette.series(mark.r)
        axes.plot(
            *point,
            "o",
            color=colour,
            markerfacecolor=colour if mark.has_overlap else palette.surface,
        )
    latencies = [ms for _, ms in points if ms]
    axes.margins(x=0.16)
    if max(latencies, default=1) > LINEAR_RANGE_MAX * min(latencies, default=1):
        axes.set_yscale("log")
        axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: format_decimal(value, 6)))
        axes.yaxis.set_minor_formatter(FuncFormatter(_format_minor_tick))
    else:
        axes.set_ylim(0, 1.12 * max(latencies, default=1))
    add_grid(axes, palette)
    _add_legend(axes.figure, palette, [("o", "", "R + W > N"), ("o", "", "R + W ≤ N")])
    named.sort(key=lambda each: (not each[1].is_key, each[0] not in best))
    draw_labels(axes, [point for point, _ in named], [at.label for _, at in named], palette, stairs)


def _add_legend(fig: Any, palette: Palette, entries: Sequence[tuple[str, Any, str]]) -> None:
    """Add one legend of (marker, line, text) entries; a second marker is hollow."""
    if fig.legends:
        return
    marks = [
        Line2D([], [], color=palette.muted, marker=marker, linestyle=line, label=text)
        for marker, line, text in entries
    ]
    if entries[1][0]:
        marks[1].set_markerfacecolor(palette.surface)
    fig.legend(handles=marks, loc="outside lower left", ncols=len(marks), labelcolor=palette.muted)


def _format_minor_tick(value: float, _: object) -> str:
    """Label only the 2 and 5 between powers of ten."""
    return format_decimal(value, 6) if f"{value:e}"[0] in "25" else ""


def _band(row: int, rows: int) -> tuple[float, float]:
    """Return a row's vertical extent as fractions of the axes height."""
    return 1 - (row + 0.94) / rows, 1 - (row + 0.06) / rows


def _format_success_rate(result: BenchResult) -> str:
    """Round down, so that 100 % means no failures."""
    share = 1 - result.failed_share
    return "100 %" if share == 1 else f"{int(share * 1000) / 10:.1f} %"


def _format_share(value: float, _: object = None) -> str:
    """A share of zero is drawn at STALE_MIN, although a small sample does not prove it so low."""
    percent = f"{format_decimal(100 * value, 6)} %"
    return f"≤ {percent}\nor none seen" if value == STALE_MIN else percent


def _peak_rate(result: BenchResult) -> float:
    return result.capacity_per_s or result.total.ops_per_s


def _stale_at_once(result: BenchResult) -> float:
    """Return the figure that the recommendations use."""
    return next((share for _, share in estimate_staleness(result)), 0.0)


def _reading(result: BenchResult) -> LatencyStats:
    return result.reading


def _writing(result: BenchResult) -> LatencyStats:
    return result.writing
