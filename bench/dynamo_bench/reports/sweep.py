"""Charts of a sweep's cells: those of one load with one matrix of delays.

throughput   latency against the most that a configuration takes
load         latency against throughput, as more and more is asked of each
staleness    reads that miss a write, over its age: measured, and by the model
trade        what freshness costs: the Pareto front of staleness and latency
faults       operations that succeeded while something was wrong
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter, MaxNLocator, NullLocator

from dynamo_bench.harness.measure import Figures
from dynamo_bench.harness.result import Cell
from dynamo_bench.reports.drawing import TEXT_PT, Chart, Palette, figure, lined
from dynamo_bench.reports.labels import Point, label
from dynamo_bench.workloads.ladder import Rung

STALE_MIN = 1e-4
"""Shares of stale reads below it are drawn there: one in so many reads cannot be told from none."""
STALE_SCALE_MIN = 0.01
"""A scale of stale reads goes so far at least: less is next to nothing, and should look so."""
ROW_IN = 0.3
FAULTS = {
    "none": "nothing wrong",
    "node-down": "a node dead",
    "slow-node": "a node slow",
    "lossy": "lossy links",
    "zone-cut": "a zone cut off",
}
LINEAR = 20
"""The largest latency beside the smallest, up to which a scale begins at 0."""


def charts_of(cells: Sequence[Cell]) -> dict[str, Chart]:
    """By name, with N: only those for which something was measured."""
    found: dict[str, Chart] = {}
    for n in sorted({cell.setup.n for cell in cells}):
        calm = [cell for cell in cells if cell.setup.n == n and cell.setup.fault == "none"]
        stale = [cell for cell in calm if cell.curve and cell.setup.r + cell.setup.w <= n]
        if calm:
            found[f"throughput n{n}"] = partial(throughput, calm)
            if all(cell.ladder for cell in calm):
                found[f"load n{n}"] = partial(load, calm)
            found[f"trade n{n}"] = partial(trade, calm)
        if stale:
            found[f"staleness n{n}"] = partial(staleness, stale)
    if len({cell.setup.fault for cell in cells}) > 1:
        found["faults"] = partial(faults, cells)
    return found


def throughput(cells: Sequence[Cell], palette: Palette) -> Figure:
    """Reads and writes side by side."""
    drawn, ((reads, writes),) = figure(columns=2)
    for axes, title, of in ((reads, "Reads", _reading), (writes, "Writes", _writing)):
        axes.set_title(title)
        shown = [cell for cell in cells if of(cell).operations]
        points = [(_most_per_s(cell), of(cell).p99_ms) for cell in shown]
        best = [(-x, y) for x, y in front([(-x, y) for x, y in points])]
        _scattered(axes, points, shown, palette, best)
        axes.set_xlabel("most operations a second")
        axes.xaxis.set_major_locator(MaxNLocator(nbins=5))  # names of more run into each other
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}"))
    reads.set_ylabel("99th percentile, ms")
    return drawn


def load(cells: Sequence[Cell], palette: Palette) -> Figure:
    """Cells of one N, a chart for each R and a line for each W; all have the same scales."""
    of_r = _by_r(cells)
    drawn, (row,) = figure(columns=len(of_r))
    for axes, (r, alike) in zip(row, of_r.items(), strict=True):
        axes.sharey(row[0])
        axes.set_yscale("log")
        for cell in alike:
            loads: list[Figures | Rung] = [cell.total, *cell.ladder]
            points = [(at.ops_per_s, at.p99_ms) for at in loads if at.p99_ms]
            how = {"marker": "o", "color": palette.series(cell.setup.w)}
            axes.plot(*zip(*points, strict=True), label=f"W={cell.setup.w}", **how)
        axes.set_title(f"R={r}")
        axes.set_xlim(0, 1.1 * max(1, *map(_most_per_s, cells)))
        axes.xaxis.set_major_locator(MaxNLocator(nbins=max(2, 9 // len(of_r))))
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}"))
        axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
        axes.yaxis.set_minor_formatter(FuncFormatter(_some))
        axes.label_outer()
        lined(axes, palette)
    drawn.legend(handles=row[0].lines, loc="outside upper right", ncols=len(of_r[min(of_r)]))
    drawn.supxlabel("operations a second", size=TEXT_PT, color=palette.muted)
    row[0].set_ylabel("99th percentile, ms")
    return drawn


def trade(cells: Sequence[Cell], palette: Palette) -> Figure:
    """A configuration is on the front if none is both fresher and quicker."""
    drawn, ((axes,),) = figure()
    points = [(max(_stale_at_once(cell), STALE_MIN), cell.total.p99_ms) for cell in cells]
    best = front(points)
    axes.step(*zip(*best, strict=True), where="post", color=palette.muted, alpha=0.5, zorder=1)
    axes.set_xscale("log")
    axes.set_xlim(STALE_MIN / 2.5, 2)
    axes.xaxis.set_major_formatter(FuncFormatter(_share))
    axes.xaxis.set_minor_locator(NullLocator())
    _scattered(axes, points, cells, palette, best, stairs=best)
    axes.set_xlabel("reads right after a write that miss it")
    axes.set_ylabel("99th percentile of all operations, ms")
    return drawn


def front(points: Sequence[Point]) -> list[Point]:
    """Those that no other is better than in one respect and as good in the other, by the first."""
    found: list[Point] = []
    for point in sorted(set(points)):
        if not found or point[1] < found[-1][1]:
            found.append(point)
    return found


def staleness(cells: Sequence[Cell], palette: Palette) -> Figure:
    """Cells of one N, a chart for each R: dots were measured, lines are the model's."""
    of_r = _by_r(cells)
    drawn, (row,) = figure(columns=len(of_r))
    highest = max(
        (max(step.observed, step.model or 0) for c in cells if c.curve for step in c.curve.steps),
        default=0.0,
    )
    for axes, (r, alike) in zip(row, of_r.items(), strict=True):
        for cell in alike:
            assert cell.curve, "chosen so"
            colour, steps = palette.series(cell.setup.w), cell.curve.steps
            seen = [(step.t_ms, step.observed) for step in steps]
            expected = [(step.t_ms, step.model) for step in steps if step.model is not None]
            how = {"color": colour, "clip_on": False}
            axes.plot(*zip(*seen, strict=True), "o", label=f"W={cell.setup.w}", **how)
            if expected:
                axes.plot(*zip(*expected, strict=True), **how)
        axes.set_title(f"R={r}")
        axes.set_xscale("symlog", linthresh=1)
        axes.set_xlim(left=0)
        axes.set_ylim(0, max(1.08 * highest, STALE_SCALE_MIN))
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
        axes.yaxis.set_major_formatter(FuncFormatter(_share))
        lined(axes, palette)
        axes.legend()
    drawn.supxlabel("ms since the write was acknowledged", size=TEXT_PT, color=palette.muted)
    row[0].set_ylabel("reads that miss the write")
    _explained(drawn, palette, [("o", "", "measured"), ("", "-", "by the model")])
    return drawn


def faults(cells: Sequence[Cell], palette: Palette) -> Figure:
    """A field for each configuration and fault; the redder, the more failed."""
    columns = sorted({cell.setup.fault for cell in cells}, key=lambda name: (name != "none", name))
    rows = list(dict.fromkeys(name_of(cell, cells) for cell in cells))
    drawn, ((axes,),) = figure(height_in=0.7 + ROW_IN * len(rows))
    for cell in cells:
        x, y = columns.index(cell.setup.fault), rows.index(name_of(cell, cells))
        shade = {"facecolor": palette.bad, "alpha": 0.75 * min(1.0, cell.failed_share**0.5)}
        axes.axvspan(x - 0.48, x + 0.48, *_band(y, len(rows)), linewidth=0, **shade)
        axes.text(x, y, _succeeded(cell), ha="center", va="center")
    axes.set_xlim(-0.5, len(columns) - 0.5)
    axes.set_ylim(len(rows) - 0.5, -0.5)
    axes.set_xticks(range(len(columns)), [FAULTS.get(name, name) for name in columns])
    axes.set_yticks(range(len(rows)), rows)
    axes.xaxis.tick_top()
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)
    return drawn


def name_of(cell: Cell, among: Sequence[Cell]) -> str:
    """R1 W2, with N where it differs."""
    copies = f"N{cell.setup.n} " if len({other.setup.n for other in among}) > 1 else ""
    return f"{copies}R{cell.setup.r} W{cell.setup.w}"


def _by_r(cells: Sequence[Cell]) -> dict[int, list[Cell]]:
    rs = sorted({cell.setup.r for cell in cells})
    return {r: [cell for cell in cells if cell.setup.r == r] for r in rs}


def _scattered(
    axes: Axes,
    points: Sequence[Point],
    cells: Sequence[Cell],
    palette: Palette,
    best: Sequence[Point],
    stairs: Sequence[Point] = (),
) -> None:
    """A point for each cell, full where no read may miss a write. The `best` are named first.
    `stairs`: a line to keep labels off."""
    for point, cell in zip(points, cells, strict=True):
        colour = palette.series(cell.setup.r)
        whole = cell.setup.r + cell.setup.w > cell.setup.n
        axes.plot(*point, "o", color=colour, markerfacecolor=colour if whole else palette.surface)
    latencies = [ms for _, ms in points if ms]
    axes.margins(x=0.16)
    if max(latencies, default=1) > LINEAR * min(latencies, default=1):
        axes.set_yscale("log")
        axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
        axes.yaxis.set_minor_formatter(FuncFormatter(_some))
    else:
        axes.set_ylim(0, 1.12 * max(latencies, default=1))
    lined(axes, palette)
    _explained(axes.figure, palette, [("o", "", "R + W > N"), ("o", "", "a read may miss a write")])
    named = [(point, name_of(cell, cells)) for point, cell in zip(points, cells, strict=True)]
    named.sort(key=lambda each: each[0] not in best)
    label(axes, [point for point, _ in named], [name for _, name in named], palette, stairs)


def _explained(drawn: Any, palette: Palette, signs: Sequence[tuple[str, Any, str]]) -> None:
    """Below a drawing, once: marker, line and meaning; the second marker of two is hollow."""
    if drawn.legends:
        return
    marks = [
        Line2D([], [], color=palette.muted, marker=marker, linestyle=line, label=text)
        for marker, line, text in signs
    ]
    if signs[1][0]:
        marks[1].set_markerfacecolor(palette.surface)
    drawn.legend(
        handles=marks, loc="outside lower left", ncols=len(marks), labelcolor=palette.muted
    )


def _some(value: float, _: object) -> str:
    """Of the numbers between powers of ten these are enough."""
    return f"{value:g}" if f"{value:e}"[0] in "25" else ""


def _band(row: int, rows: int) -> tuple[float, float]:
    """From where to where a row is, as shares of the height from below."""
    return 1 - (row + 0.94) / rows, 1 - (row + 0.06) / rows


def _succeeded(cell: Cell) -> str:
    """Rounded down: 100 % are all."""
    share = 1 - cell.failed_share
    return "100 %" if share == 1 else f"{int(share * 1000) / 10:.1f} %"


def _share(value: float, _: object = None) -> str:
    return "none" if value == STALE_MIN else f"{100 * value:g} %"


def _most_per_s(cell: Cell) -> float:
    return cell.capacity_per_s or cell.total.ops_per_s


def _stale_at_once(cell: Cell) -> float:
    """Of a few hundred reads none may be stale by chance: the model counts where it says more."""
    steps = cell.curve.steps if cell.curve else ()
    return max(steps[0].observed, steps[0].model or 0.0) if steps else 0.0


def _reading(cell: Cell) -> Figures:
    return cell.reading


def _writing(cell: Cell) -> Figures:
    return cell.writing
