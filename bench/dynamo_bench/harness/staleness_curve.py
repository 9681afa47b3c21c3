"""Measured and predicted staleness as a function of time since the write."""

from collections.abc import Mapping, Sequence
from math import sqrt
from typing import Any, NamedTuple


class CurvePoint(NamedTuple):
    """The stale fraction of reads that started about `t_ms` after the acknowledgement."""

    t_ms: float
    observed: float
    model: float | None = None
    """None if there is no prediction, as when a node is down."""


class StalenessCurve(NamedTuple):
    r: int
    w: int
    reads: int
    steps: Sequence[CurvePoint]
    behind: Sequence[float]
    """Fraction of reads by versions behind; a read that found nothing is behind by all."""

    @property
    def rmse(self) -> float:
        """Root-mean-square error of the model over the points that have a prediction."""
        errors = [step.model - step.observed for step in self.steps if step.model is not None]
        return sqrt(sum(each**2 for each in errors) / len(errors)) if errors else 0.0

    def as_json(self) -> dict[str, Any]:
        steps = [{name: _round(x) for name, x in step._asdict().items()} for step in self.steps]
        behind = [_round(share) for share in self.behind]
        return {**self._asdict(), "steps": steps, "behind": behind, "rmse": _round(self.rmse)}

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> StalenessCurve:
        steps = [CurvePoint(**step) for step in document["steps"]]
        return cls(document["r"], document["w"], document["reads"], steps, document["behind"])


def _round(value: float | None) -> float | None:
    return None if value is None else round(value, 5)
