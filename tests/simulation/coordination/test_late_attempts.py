"""A first attempt that arrives after its retry and a conflicting call changes no store."""

from pathlib import Path

import pytest
from scenarios.late_attempts import backups, items, members, settings, tables
from scenarios.late_attempts.names import list_requests
from scenarios.late_attempts.schedule import Case, find_changes

from dynamo.coordination import deadlines
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._requests import admin
from dynamo_client.backups.restoring import restore_control

DATA_CASES = [*items.CASES, *tables.CASES, *members.CASES, *backups.CASES]
CASES = [*DATA_CASES, *settings.CASES]
EXEMPT = {
    "only reads": """
        AuditRequest ClusterRequest ConfirmEpoch DiagnosticsRequest FitnessProbe LoadRequest
        OccupancyRequest PolicyExport PolicyQuery RegionProbe RegionalStatusRequest
        SigningKeyRequest StatusRequest TopologyRequest WhoAmI
        tx.Describe tx.DescribeRegions tx.Get tx.ListLogs tx.ListTables tx.MeasureBackfill
        tx.Read tx.ReadLog tx.Select
    """,
    "its effect ends with its connection": """
        CatchUpWatch ClientEpoch RestoreAccess TurnRequest TurnUpdate
    """,
    "stores nothing, and is forgotten within seconds": "AnnounceNode",
    "starts work that a node may do at any time": """
        AntiEntropyRequest CompactRequest StrongPrepare tx.Flush tx.Sweep
    """,
}
"""The requests that need no case, by reason."""


def list_schedules(cases: list[Case]) -> list[object]:
    schedules = []
    for case in cases:
        for conflict in case.conflicts:
            name = "-".join(filter(None, (case.request, case.variant, conflict)))
            schedules.append(pytest.param(case, conflict, False, id=name))
            if not (case.needs_all or case.is_per_node):
                schedules.append(pytest.param(case, conflict, True, id=f"{name}-paused"))
    return schedules


def run_first_case(request: str, folder: Path, *, pauses: bool = False) -> list[str]:
    case = next(case for case in CASES if case.request == request)
    return find_changes(case, next(iter(case.conflicts)), folder, pauses=pauses)


def test_every_request_has_a_case_or_a_reason() -> None:
    covered, exempt = {case.request for case in CASES}, " ".join(EXEMPT.values()).split()
    assert covered.symmetric_difference(exempt) == list_requests()


@pytest.mark.slow
@pytest.mark.parametrize(("case", "conflict", "pauses"), list_schedules(settings.CASES))
def test_a_late_attempt_changes_no_access_rights(
    case: Case, conflict: str, pauses: bool, tmp_path: Path
) -> None:
    assert find_changes(case, conflict, tmp_path, pauses=pauses) == []


@pytest.mark.slow
@pytest.mark.rotating(50)
@pytest.mark.parametrize(("case", "conflict", "pauses"), list_schedules(DATA_CASES))
def test_a_late_attempt_changes_nothing(
    case: Case, conflict: str, pauses: bool, tmp_path: Path
) -> None:
    assert find_changes(case, conflict, tmp_path, pauses=pauses) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ["create table", "alter table", "mark restored"])
def test_a_command_without_an_epoch_is_detected(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def omit_epoch(router, action, fields, epoch, timeout_ms):
        return send(router, action, fields, 0, timeout_ms)

    send = admin.send_command
    for module in (admin, restore_control):
        monkeypatch.setattr(module, "send_command", omit_epoch)
    assert run_first_case(name, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["grant", "tx.Alter", "StopArchive"])
def test_an_ignored_expiry_is_detected(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deadlines, "_has_expired", lambda *_: False)
    assert run_first_case(name, tmp_path)


@pytest.mark.slow
def test_a_retry_before_the_expiry_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DirectCall, "_expires_at_ms", property(lambda _: 0, lambda *_: None))
    assert run_first_case("grant", tmp_path)
