"""How a chart looks, and becomes a part of a page or a picture.

A chart is a function of a palette. For a page it is drawn in `MARKS`, colours that nobody would
choose, each of which becomes a CSS variable: so one drawing serves light and dark.
"""

import re
from collections.abc import Callable
from io import StringIO
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

WIDTH_IN, HEIGHT_IN = 8.0, 3.9
PNG_DPI = 160
TEXT_PT = 9.0


class Palette(NamedTuple):
    """Colours by what they are for."""

    ink: str
    muted: str
    grid: str
    surface: str
    bad: str
    series_1: str
    series_2: str
    series_3: str
    series_4: str
    series_5: str

    def series(self, number: int) -> str:
        """From 1; there are five, then they begin anew."""
        return self[5 + (number - 1) % 5]

    def as_css(self) -> str:
        """As variables."""
        return " ".join(
            f"--{name.replace('_', '-')}: {colour};" for name, colour in self._asdict().items()
        )


LIGHT = Palette(
    *("#1b2330", "#5a6675", "#dfe4ea", "#ffffff", "#c93a2e"),
    *("#2468c0", "#c4600f", "#16836d", "#7d4fc0", "#b03c72"),
)
DARK = Palette(
    *("#e6eaf0", "#9ba7b6", "#323b47", "#161b22", "#f0695c"),
    *("#6aa5f2", "#ee9c52", "#47c2a7", "#b48cf0", "#ea80b0"),
)
MARKS = Palette(*(f"#0{number:x}fe0{number:x}" for number in range(len(Palette._fields))))

Chart: TypeAlias = Callable[[Palette], Figure]

_LOOK: dict[Any, Any] = {
    "font.size": TEXT_PT,
    "svg.fonttype": "none",
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.titlelocation": "left",
    "axes.titlesize": TEXT_PT + 1,
    "axes.labelsize": TEXT_PT,
    "lines.linewidth": 1.8,
    "legend.frameon": False,
}


def svg(name: str, chart: Chart) -> str:
    """The chart as an element of a page. `name` must differ from those of all others there."""
    written = StringIO()
    with mpl.rc_context({**_LOOK, **_colours(MARKS), "svg.hashsalt": name}):
        chart(MARKS).savefig(written, format="svg", transparent=True, metadata={"Date": None})
    drawn = written.getvalue()
    drawn = drawn[drawn.index("<svg") :]
    drawn = re.sub(r"<metadata>.*?</metadata>", "", drawn, flags=re.DOTALL)
    drawn = re.sub(r' id="[A-Za-z0-9.]+_\d+"', "", drawn)  # the same in each chart, and of no use
    for field, mark in MARKS._asdict().items():
        drawn = drawn.replace(mark, f"var(--{field.replace('_', '-')})")
    return drawn


def png(file: Path, chart: Chart) -> None:
    """The chart as a picture."""
    with mpl.rc_context({**_LOOK, **_colours(LIGHT)}):
        chart(LIGHT).savefig(file, format="png", dpi=PNG_DPI)


def figure(columns: int = 1, rows: int = 1, height_in: float = HEIGHT_IN) -> tuple[Figure, Any]:
    """Empty, with an array of axes: `axes[row, column]`."""
    made = Figure(figsize=(WIDTH_IN, height_in), layout="constrained")
    return made, made.subplots(rows, columns, squeeze=False)


def lined(axes: Axes, palette: Palette, which: str = "both") -> None:
    """Faint lines behind everything."""
    axes.grid(True, axis=which, color=palette.grid, linewidth=0.8)  # type: ignore[arg-type]
    axes.set_axisbelow(True)


def _colours(palette: Palette) -> dict[Any, Any]:
    return {
        "text.color": palette.ink,
        "axes.labelcolor": palette.muted,
        "axes.edgecolor": palette.muted,
        "axes.facecolor": "none",
        "axes.titlecolor": palette.ink,
        "xtick.color": palette.muted,
        "ytick.color": palette.muted,
        "figure.facecolor": palette.surface,
        "legend.labelcolor": palette.ink,
    }
