"""Restores to random times, checked against the history of a cluster under faults."""

import re

import pytest
from scenarios.recovery_simulation import CALM, FLAT, REGIONS, Plan, run_seed

from dynamo.repair.backup.archive import ArchiveService
from dynamo_client.backups.continuous import replay
from dynamo_client.backups.continuous.node_logs import Cut, NodeLogs

pytestmark = [pytest.mark.slow, pytest.mark.long]

RING_CHANGES = FLAT._replace(kinds=("join", "leave", "weight", "lost disk", "crash"), gap_ms=1200.0)
QUICK = Plan(
    CALM._replace(nodes=6), seconds=6.0, restores=1, archiver_restarts=0, request_delay_ms=400.0
)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "shape", [FLAT, RING_CHANGES, REGIONS], ids=["faults", "ring changes", "regions"]
)
def test_restores_match_the_history(shape, seed: int) -> None:
    violations, counts = run_seed(seed, Plan(shape))
    assert not violations
    assert counts["transactions"] > 5
    assert counts["keys checked"] > 100


def test_ragged_cuts_have_whole_transactions() -> None:
    assert not run_seed(0, QUICK)[0]


def test_the_check_finds_a_cut_without_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ArchiveService, "holds", lambda *_: "")
    assert any("transaction" in each for each in run_seed(0, QUICK)[0])


def test_the_check_finds_writes_from_after_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    mark = NodeLogs.mark

    async def mark_early(*arguments) -> Cut:
        cut = await mark(*arguments)
        return cut._replace(started_ms=cut.started_ms - 1500, time_ms=cut.time_ms - 1500)

    monkeypatch.setattr(NodeLogs, "mark", mark_early)
    assert any("not one of" in each for seed in range(3) for each in run_seed(seed, QUICK)[0])


def test_the_check_finds_lost_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    spool_rows = replay._Replay._spool_rows

    def skip_some_keys(self, rows, *arguments) -> None:
        spool_rows(
            self, [row for row in rows if not re.search(rb"w0-\d*[13579]", row[0])], *arguments
        )

    monkeypatch.setattr(replay._Replay, "_spool_rows", skip_some_keys)
    assert any("not one of" in each for seed in range(3) for each in run_seed(seed, QUICK)[0])
