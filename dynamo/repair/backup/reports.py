"""What the backup schedules have told one node about their locations.

Invariant: silence never turns a warning off. A trial restore that is not reported in time is
overdue, also across a restart.

See design/backups.md#verification.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import Any

import msgspec

from dynamo.errors import CorruptData
from dynamo.messages.archive import ReportTables, ReportTrial
from dynamo.ports import RecordStore

TRIALS = "trial restores"
"""The metadata entry with each location's last failure and `due_in_ms`."""


class TableReports:
    """The tables that the archivers of each location leave out."""

    def __init__(self) -> None:
        self._reports: dict[tuple[str, bool], tuple[ReportTables, float]] = {}
        """By location and `is_standby`, with the time at which each lapses."""

    def add(self, report: ReportTables, now_ms: float) -> None:
        self._reports[report.archive, report.is_standby] = report, now_ms + report.valid_ms

    def forget(self, archive: str) -> None:
        self._reports = {key: each for key, each in self._reports.items() if key[0] != archive}

    def describe(self, archive: str, archives: Collection[str], now_ms: float) -> dict[str, Any]:
        """Return an archive's problem, the tables that it skips, and those that none has."""
        valid = {key: each for key, (each, ends_ms) in self._reports.items() if now_ms < ends_ms}
        missed = {
            table for key, each in valid.items() if key[0] == archive for table in each.missed
        }
        for other in archives:
            if other != archive:
                report = valid.get((other, False))
                missed.intersection_update(report.skipped if report else ())
        own = valid.get((archive, False))
        problem, skipped = (own.problem, own.skipped) if own else ("", ())
        return {"left_out": sorted(missed), "problem": problem, "skipped": [*skipped]}


class TrialReports:
    """The result of each location's last trial restore."""

    def __init__(self, store: RecordStore) -> None:
        self._store = store
        self._saved: dict[str, tuple[str, int]] = {}
        self._due_ms: dict[str, float] = {}
        with suppress(CorruptData, msgspec.DecodeError):  # the schedules report again
            if stored := store.get_meta(TRIALS):
                self._saved = msgspec.msgpack.decode(stored, type=dict[str, tuple[str, int]])

    @property
    def archives(self) -> Collection[str]:
        return self._saved.keys()

    def add(self, report: ReportTrial, now_ms: float) -> None:
        self._due_ms[report.archive] = now_ms + report.due_in_ms
        saved = self._saved.get(report.archive)
        if saved is None or saved[0] != report.failure:
            self._saved[report.archive] = report.failure, report.due_in_ms
            self._save()

    def forget(self, archive: str) -> None:
        self._due_ms.pop(archive, None)
        if self._saved.pop(archive, None) is not None:
            self._save()

    def describe(self, now_ms: float) -> dict[str, Any]:
        return {
            name: {
                "failure": failure,
                "is_overdue": now_ms > self._due_ms.setdefault(name, now_ms + due_in_ms),
            }
            for name, (failure, due_in_ms) in self._saved.items()
        }

    def _save(self) -> None:
        self._store.put_meta(TRIALS, msgspec.msgpack.encode(self._saved) if self._saved else b"")
