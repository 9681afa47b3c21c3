"""Draws each candidate's requests before, during and after an outage."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from dynamo_bench.tuning.rehearsal.results import PHASES, Observation, Request
from dynamo_bench.tuning.reports.drawing import Palette, create_figure

BARS = 10
"""In each phase."""
LANE_IN, MARGIN_IN = 0.85, 0.7
KINDS = ("served", "partial", "stale", "failed read", "failed write")


class Lane(NamedTuple):
    title: str
    verdict: str
    has_failed: bool
    observation: Observation


def plot_outage(lanes: Sequence[Lane], outage: str, phase_s: float, palette: Palette) -> Figure:
    figure, axes = create_figure(rows=len(lanes), height_in=MARGIN_IN + LANE_IN * len(lanes))
    colours = [palette.series_3, palette.series_1, palette.series_4, palette.series_2, palette.bad]
    for lane, (row,) in zip(lanes, axes, strict=True):
        _plot_lane(row, lane, phase_s, colours, palette)
    names = "all nodes up", f"{outage} killed", "restarted"
    labels = [f"{name}, {phase_s:.0f} s" for name in names]
    axes[-1, 0].set_xticks([(at + 0.5) * BARS for at in range(len(PHASES))], labels)
    handles = [Patch(color=colour, label=kind) for kind, colour in zip(KINDS, colours, strict=True)]
    loss = Line2D([], [], label="lost writes", **_mark_loss(palette))
    figure.legend(handles=[*handles, loss], loc="outside lower center", ncols=len(KINDS) + 1)
    return figure


def _plot_lane(
    axes: Axes, lane: Lane, phase_s: float, colours: Sequence[str], palette: Palette
) -> None:
    counts = np.zeros((len(KINDS), BARS * len(PHASES)))
    for at, phase in enumerate(PHASES):
        for request in lane.observation.phases[phase].requests:
            bar = min(int(request.at_s / phase_s * BARS), BARS - 1)
            counts[KINDS.index(_classify(request)), at * BARS + bar] += 1
    shares = counts / np.maximum(counts.sum(axis=0), 1)
    bottoms = shares.cumsum(axis=0) - shares
    for share, bottom, colour in zip(shares, bottoms, colours, strict=True):
        (drawn,) = share.nonzero()
        axes.bar(drawn + 0.5, share[drawn], 0.86, bottom[drawn], color=colour)
    for edge in BARS, 2 * BARS:
        axes.axvline(edge, color=palette.ink, linewidth=1.2)
    if lane.observation.lost_newest + lane.observation.lost_older:
        axes.plot(BARS, 0.5, **_mark_loss(palette))
    axes.set(xlim=(0, BARS * len(PHASES)), ylim=(0, 1), xticks=[])
    axes.set_yticks([0, 1], ["0", "100%"])
    axes.tick_params(axis="x", length=0)
    axes.set_title(lane.title, fontsize="medium")
    colour = palette.bad if lane.has_failed else palette.series_3
    axes.set_title(lane.verdict, loc="right", color=colour, fontsize="medium", fontweight="bold")


def _mark_loss(palette: Palette) -> dict[str, Any]:
    colours = {"color": palette.bad, "markeredgecolor": palette.surface}
    return {"marker": "X", "markersize": 14, "linestyle": "", **colours}


def _classify(request: Request) -> str:
    if request.has_failed:
        return "failed write" if request.is_write else "failed read"
    return "stale" if request.is_stale else "partial" if request.is_partial else "served"
