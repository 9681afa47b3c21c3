"""Waiting for a membership change while nodes miss polls."""

from typing import Any

import pytest

from dynamo.errors import Unavailable
from dynamo_client.cli import member_change

SILENT = {"state": "unreachable", "address": "a:1", "reason": "timeout"}
FINISHED = {"state": "serving", "ring_epoch": 2}


class ScriptedCluster:
    """Reports each status of its one node in turn."""

    def __init__(self, *statuses: dict[str, Any]) -> None:
        self.statuses = list(statuses)

    async def status(self) -> dict[str, Any]:
        return {"nodes": {"n1": self.statuses.pop(0)}}


async def test_a_missed_poll_does_not_end_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_change, "POLL_S", 0)
    cluster = ScriptedCluster(SILENT, SILENT, FINISHED)
    await member_change.wait_for_completion(cluster)
    assert cluster.statuses == []


async def test_lasting_silence_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_change, "SILENCE_S", 0)
    with pytest.raises(Unavailable, match="not cancelled"):
        await member_change.wait_for_completion(ScriptedCluster(SILENT))
