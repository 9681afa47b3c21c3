"""`dynamo-bench security` measures every case on real nodes."""

from pathlib import Path

import pytest

from dynamo_bench.performance.suites.security import CASES, compare

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]


async def test_a_user_with_a_prefix_grant_completes_every_case(tmp_path: Path) -> None:
    rows = await compare(1, 0.5, 100, tmp_path, lambda _: None)
    assert [(row.workload, row.in_flight) for row in rows] == list(CASES)
    assert all(row.ratio > 0 and row.cpu_ratio > 0 for row in rows)
