"""The JSON output of `member plan` and `member force` has every warning about change streams."""

import pytest
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.messages.admin.commands import LeaveNode
from dynamo.model.types import NodeId, TableId
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database
from dynamo_client.cli.member_change import force, wait_for_completion
from dynamo_client.cli.member_plan import show_plan
from dynamo_client.cli.plan_streams import OUTAGE_NOTE

pytestmark = pytest.mark.slow

NOTES = TableConfig("notes", TableId(1), 3, 2, 2, "lww")
CONFIG = ScenarioConfig(nodes=6, partitions=8, tables=(NOTES,))


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_change_in_an_outage_endangers_streams_if_it_follows_another(
    has_changed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        if has_changed:
            assert (await db.change_members("leave", "n6")).verdict == "won"
            await wait_for_completion(db)
        simulation.cluster.machines["n5"].kill()
        await simulation.passing(1000)
        plan = await show_plan(db, LeaveNode(NodeId("n5")))
        monkeypatch.setattr(RingChange, "may_finish", lambda *_: False)
        assert (await db.change_members("leave", "n5")).verdict == "won"
        await simulation.passing(1000)
        dry_run = await force(db, ["n5"], yes=False)
        for result in (plan, dry_run):
            assert (OUTAGE_NOTE in (*result.lines, *result.notes)) == has_changed
            assert result.json["endangered_streams"] == (["notes"] if has_changed else [])

    Simulation(0, CONFIG).run(scenario)
