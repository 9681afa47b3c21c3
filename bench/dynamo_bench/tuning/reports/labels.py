"""Places point labels without overlaps.

Candidates are tried in order: right, left, above, below, the corners, then farther away. A label
that is far from its point, or nearer to another, gets a leader line.
"""

from collections.abc import Sequence
from itertools import pairwise, product
from math import hypot
from typing import Any, NamedTuple, TypeAlias

from matplotlib.axes import Axes

from dynamo_bench.tuning.reports.drawing import TEXT_PT, Palette

Point: TypeAlias = tuple[float, float]

POINT_PX = 10.0
LETTER_PX, LINE_PX = 0.66 * TEXT_PT, 1.25 * TEXT_PT
"""At 72 dpi; an upper bound for web fonts."""
DISTANCES = (1.0, 2.0, 3.2)
"""In point diameters."""
SIDES = ((1, 0), (-1, 0), (0, 1), (0, -1), (1, 1), (-1, 1), (1, -1), (-1, -1))


class Box(NamedTuple):
    """In pixels, from the lower left corner."""

    left: float
    low: float
    right: float
    high: float

    def overlaps(self, other: Box) -> bool:
        return (
            self.left < other.right
            and other.left < self.right
            and self.low < other.high
            and other.low < self.high
        )

    def measure_gap(self, point: Point) -> float:
        x, y = point
        return hypot(max(self.left - x, x - self.right, 0), max(self.low - y, y - self.high, 0))

    def is_in(self, other: Box) -> bool:
        return (
            other.left <= self.left
            and self.right <= other.right
            and other.low <= self.low
            and self.high <= other.high
        )


def place_labels(
    points: Sequence[Point], texts: Sequence[str], bounds: Box, taken: Sequence[Box] = ()
) -> list[Box | None]:
    """Return a box per label, or None where none fits. Earlier labels have priority."""
    half = POINT_PX / 2
    taken = [*taken, *(Box(x - half, y - half, x + half, y + half) for x, y in points)]
    boxes: list[Box | None] = []
    for (x, y), text in zip(points, texts, strict=True):
        candidates = [
            _beside(x, y, LETTER_PX * len(text), *position)
            for position in product(DISTANCES, SIDES)
        ]
        free = [
            box
            for box in candidates
            if box.is_in(bounds) and not any(box.overlaps(other) for other in taken)
        ]
        box = free[0] if free else None
        if box:
            taken.append(box)
        boxes.append(box)
    return boxes


def _beside(x: float, y: float, width: float, far: float, side: tuple[int, int]) -> Box:
    across, up = side
    gap = far * POINT_PX * 0.7
    middle_x = x + across * (gap + width / 2)
    middle_y = y + up * (gap + LINE_PX / 2)
    return Box(
        middle_x - width / 2,
        middle_y - LINE_PX / 2,
        middle_x + width / 2,
        middle_y + LINE_PX / 2,
    )


def draw_labels(
    axes: Axes,
    points: Sequence[Point],
    texts: Sequence[str],
    palette: Palette,
    stairs: Sequence[Point] = (),
) -> None:
    """Label the points, avoiding the step line `stairs`. Call after all other drawing."""
    fig: Any = axes.figure
    fig.draw_without_rendering()  # fixes the layout
    scale = 72 / fig.dpi
    pixels = [(x * scale, y * scale) for x, y in axes.transData.transform(points)]
    line = [(x * scale, y * scale) for x, y in axes.transData.transform(stairs or [(0, 0)])]
    window = axes.get_window_extent()
    bounds = Box(*(each * scale for each in (window.x0, window.y0, window.x1, window.y1)))
    for point, pixel, text, box in zip(
        points,
        pixels,
        texts,
        place_labels(pixels, texts, bounds, step_line_boxes(line)),
        strict=True,
    ):
        if box is None:
            continue
        offset = (box.left + box.right) / 2 - pixel[0], (box.low + box.high) / 2 - pixel[1]
        far = box.measure_gap(pixel) > min(POINT_PX, *map(box.measure_gap, pixels))
        axes.annotate(
            text,
            point,
            offset,
            textcoords="offset points",
            ha="center",
            va="center",
            arrowprops={"arrowstyle": "-", "color": palette.muted, "lw": 0.7} if far else None,
        ).set_in_layout(False)


def step_line_boxes(line: Sequence[Point]) -> list[Box]:
    """Return the boxes covered by a line that steps right, then down."""
    boxes = []
    for (x, y), (next_x, next_y) in pairwise(line):
        boxes += [Box(x, y - 1, next_x, y + 1), Box(next_x - 1, next_y, next_x + 1, y)]
    return boxes
