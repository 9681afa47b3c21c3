"""How the model, the nodes' measurements and a trial rank."""

from typing import Any

import pytest

from dynamo.model.stale_reads import StaleShare, weigh_evidence

OUTDATED = StaleShare(100, 0.05, 0.04, 0.06)


@pytest.mark.parametrize(
    ("modelled", "evidence", "source", "is_exceeded"),
    [
        (0.2, {}, "model", True),
        (0.2, {"is_guaranteed": True, "gets": OUTDATED}, "strict quorums", False),
        (0.0, {"bound": 0.18}, "model", False),
        (0.2, {"bound": 0.18}, "model", True),
        (0.2, {"bound": 0.005}, "upper bound", False),
        (0.2, {"bound": 0.18, "trial": (1, 1801)}, "trial", False),
        (0.0, {"bound": 0.0, "trial": (100, 1801)}, "trial", True),
        (0.05, {"trial": (0, 20)}, "model", True),
        (0.5, {"trial": (0, 20)}, "trial", False),
        (0.0, {"trial": (2, 100)}, "trial", True),
        (0.0, {"trial": (2, 100), "is_present": True}, "trial", False),
        (0.0, {"trial": (0, 1801), "gets": OUTDATED}, "real gets", True),
        (0.0, {"trial": (0, 1801), "untried": [("without n1", 0.2)]}, "model", True),
        (0.2, {"trial": (0, 1801), "untried": [("without n1", 0.21)]}, "trial", False),
    ],
)
def test_the_strongest_evidence_decides(
    modelled: float, evidence: dict[str, Any], source: str, is_exceeded: bool
) -> None:
    estimate = weigh_evidence(modelled, 0.01, **evidence)
    assert (estimate.source, estimate.is_exceeded) == (source, is_exceeded)
