"""`dynamo upgrade` names the nodes that keep an upgrade from being finalized."""

import json

import pytest
from fakes.cluster_thread import cluster_thread
from typer.testing import CliRunner

from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN
from dynamo_client import Database
from dynamo_client.cli import app

OLD = {"active": PROTOCOL_MAX - 1, "supported": PROTOCOL_MAX - 1}
UPGRADED = OLD | {"supported": PROTOCOL_MAX}


@pytest.mark.parametrize("old", range(PROTOCOL_MIN, PROTOCOL_MAX))
def test_finalize_names_the_nodes_of_any_older_release(
    old: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def report_status(_: Database) -> dict[str, object]:
        nodes = {
            name: {"state": "serving", "protocol": {"active": old, "supported": supported}}
            for name, supported in (("n1", PROTOCOL_MAX), ("n2", old), ("n3", PROTOCOL_MAX))
        }
        return {"nodes": nodes}

    monkeypatch.setattr(Database, "status", report_status)
    with cluster_thread() as cluster:
        done = CliRunner().invoke(app, ["--seeds", cluster.seeds, "--json", "upgrade", "finalize"])
    report = json.loads(done.stdout)
    assert (done.exit_code, report["finalized"]) == (1, False)
    assert "upgrade n2 first" in report["reason"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("worker", "expected"),
    [
        ({"state": "serving", "protocol": UPGRADED}, UPGRADED),
        ({"state": "serving", "protocol": OLD}, OLD),
        ({"state": "unreachable"}, None),
    ],
)
def test_status_shows_a_node_once_and_waits_for_all_of_its_workers(
    worker: dict[str, object], expected: dict[str, int] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def report_status(_: Database) -> dict[str, object]:
        upgraded = {"state": "serving", "protocol": UPGRADED}
        return {"nodes": {"n1": upgraded, "n1+1": worker, "n1+2": upgraded, "n2": upgraded}}

    monkeypatch.setattr(Database, "status", report_status)
    with cluster_thread() as cluster:
        report, text = (
            CliRunner().invoke(app, ["--seeds", cluster.seeds, *form, "upgrade", "status"]).stdout
            for form in (["--json"], [])
        )
    assert json.loads(report)["nodes"] == {"n1": expected, "n2": UPGRADED}
    assert ("Upgrade or start n1," in text) == (expected != UPGRADED)
