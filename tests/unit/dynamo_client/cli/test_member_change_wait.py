"""Waiting for a membership change while nodes miss polls."""

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import pytest

from dynamo.errors import Unavailable
from dynamo_client.cli import member_change

SILENT = {"state": "unreachable", "address": "a:1", "reason": "timeout"}
FINISHED = {"state": "serving", "ring_epoch": 2}
JOINT = {"state": "serving", "ring_epoch": 1}


class ScriptedCluster:
    """Reports each set of statuses in turn. In epoch 2, n1 and n2 are the members."""

    def __init__(self, *statuses: dict[str, Any], down: Collection[str] = ("n2",)) -> None:
        self.statuses = list(statuses)
        self.links = SimpleNamespace(unreachable=lambda: down)

    async def status(self) -> dict[str, Any]:
        return {"nodes": self.statuses.pop(0)}

    def ring(self) -> Any:
        return SimpleNamespace(epoch=2, names=("n1", "n2"))

    def _require_router(self) -> Any:
        return self


async def test_a_missed_poll_does_not_end_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_change, "POLL_S", 0)
    cluster = ScriptedCluster({"n1": SILENT}, {"n1": SILENT}, {"n1": FINISHED})
    await member_change.wait_for_completion(cluster)
    assert cluster.statuses == []


async def test_lasting_silence_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_change, "SILENCE_S", 0)
    with pytest.raises(Unavailable, match="not cancelled"):
        await member_change.wait_for_completion(ScriptedCluster({"n1": SILENT}))


async def test_the_wait_lasts_until_every_running_member_has_the_final_epoch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(member_change, "POLL_S", 0)
    cluster = ScriptedCluster(
        {"leaver": FINISHED, "n1": JOINT, "n2": JOINT},
        {"n1": FINISHED, "n2": JOINT},
        {"n1": FINISHED, "n2": SILENT},
        {"n1": FINISHED, "n2": FINISHED},
        down=(),
    )
    assert await member_change.wait_for_completion(cluster) == 2
    assert cluster.statuses == []


async def test_a_leaver_alone_does_not_complete_the_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_change, "SILENCE_S", 0)
    cluster = ScriptedCluster({"leaver": FINISHED, "n1": SILENT, "n2": SILENT}, down=("n1", "n2"))
    with pytest.raises(Unavailable, match="keep the removed nodes running"):
        await member_change.wait_for_completion(cluster)


async def test_a_member_that_stays_behind_is_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(member_change, "SILENCE_S", 0)
    await member_change.wait_for_completion(ScriptedCluster({"n1": FINISHED, "n2": JOINT}))
    assert "not confirmed by n2" in capsys.readouterr().err
