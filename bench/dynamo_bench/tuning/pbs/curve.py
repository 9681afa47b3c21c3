"""Stale reads over the time since the write: measured, and by the model."""

from collections.abc import Mapping, Sequence
from math import sqrt
from typing import Any, NamedTuple


class Step(NamedTuple):
    """Reads that began about so long after the acknowledgement, and the share that missed it."""

    t_ms: float
    observed: float
    model: float | None = None
    """What the delays between the nodes let expect; None: the model knows no faults."""


class Curve(NamedTuple):
    """One R and W."""

    r: int
    w: int
    reads: int
    steps: Sequence[Step]
    behind: Sequence[float]
    """Of all reads the share that showed the newest acknowledged version, the one before it, …;
    the last is that of reads which showed none."""

    @property
    def rmse(self) -> float:
        """The root of the mean square of what the model is off, over all steps that have one."""
        off = [step.model - step.observed for step in self.steps if step.model is not None]
        return sqrt(sum(each**2 for each in off) / len(off)) if off else 0.0

    def as_json(self) -> dict[str, Any]:
        """For machines."""
        steps = [{name: _short(x) for name, x in step._asdict().items()} for step in self.steps]
        behind = [_short(share) for share in self.behind]
        return {**self._asdict(), "steps": steps, "behind": behind, "rmse": _short(self.rmse)}

    @classmethod
    def from_json(cls, told: Mapping[str, Any]) -> "Curve":
        """The reverse."""
        steps = [Step(**step) for step in told["steps"]]
        return cls(told["r"], told["w"], told["reads"], steps, told["behind"])


def _short(value: float | None) -> float | None:
    return None if value is None else round(value, 5)
