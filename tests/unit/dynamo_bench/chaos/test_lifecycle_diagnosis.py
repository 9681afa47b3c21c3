"""The lifecycle test notices a `doctor` that misses an outage, or gives an unusable remedy."""

from types import SimpleNamespace
from typing import Any

import pytest

from dynamo_bench.chaos.lifecycle import diagnosis
from dynamo_bench.chaos.lifecycle.waiting import Violation


@pytest.mark.parametrize(
    ("severity", "named", "failures", "is_missed"),
    [
        ("critical", "cart", 9, False),
        ("critical", "other", 9, True),
        ("warning", "cart", 9, True),
        ("warning", "cart", diagnosis.MISSES, False),
    ],
)
async def test_a_lasting_failure_needs_an_error_for_its_table(
    monkeypatch: pytest.MonkeyPatch, severity: str, named: str, failures: int, is_missed: bool
) -> None:
    async def run(*_: str, **options: object) -> dict[str, Any]:
        return {"findings": [{"severity": severity, "tables": [named]}]}

    async def retry_failed() -> str | None:
        return results.pop()  # The IndexError ends the comparison.

    results = [None, *["no quorum"] * failures]
    monkeypatch.setattr(diagnosis, "POLL_S", 0)
    monkeypatch.setattr(diagnosis, "MISSED_S", 0)
    table = SimpleNamespace(name="cart", retry_failed=retry_failed)
    with pytest.raises(Violation if is_missed else ExceptionGroup):
        await diagnosis.compare_with_clients(SimpleNamespace(run=run), [table])
    assert bool(results) == is_missed


async def test_a_vague_remedy_is_a_violation() -> None:
    with pytest.raises(Violation, match="cannot be followed: Check the nodes"):
        await diagnosis.follow_remedies(None, ["Wait for n1. Check the nodes."])
