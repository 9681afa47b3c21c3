"""The clusters in which `growth --steps` measures."""

from typing import NamedTuple

import typer

from dynamo.config import NODES_MAX, SUPPORTED_PARTITIONS
from dynamo.limits import NodeLimits

LARGE = {
    "tables": {"tables": 1000},
    "hints": {"hints_bytes": NodeLimits.hints_bytes_max},
    "partitions": {"partitions": SUPPORTED_PARTITIONS},
    "nodes": {"nodes": NODES_MAX},
}
"""The supported size in each dimension."""


class Sizes(NamedTuple):
    tables: int = 10
    hints_bytes: int = 1 << 20
    partitions: int = 256
    nodes: int = 5


def parse_situation(text: str) -> Sizes:
    """Parse `small`, `all`, or dimensions such as `tables+nodes`. Raises BadParameter."""
    names = {"small": [], "all": [*LARGE]}.get(text, text.split("+"))
    if not LARGE.keys() >= set(names):
        choices = ", ".join(LARGE)
        raise typer.BadParameter(
            f"unknown situation {text!r}; use small, all, or any of {choices} joined by +",
            param_hint="--steps",
        )
    return Sizes(**{field: size for name in names for field, size in LARGE[name].items()})
