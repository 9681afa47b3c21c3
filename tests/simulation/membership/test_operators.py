"""Random membership commands keep the properties of `operator_simulation`."""

import pytest
from scenarios.operator_simulation.properties import (
    DEAD_END,
    DISCARDED,
    NOT_REPAIRED,
    RECOPIED,
    UNANNOUNCED,
)
from scenarios.operator_simulation.scenario import OperatorScenario

from dynamo.membership.own_settings import OwnSettings
from dynamo.membership.reconfiguration import forcing, targets
from dynamo.repair.handoff.transfers import Transfers
from dynamo.testing.cluster.store import Violation
from dynamo.toolkit.health import availability
from dynamo_client.cli import force_preview

pytestmark = pytest.mark.slow

BUGS = {
    "force ignores reachable copies": (forcing, "find_last_copies", lambda *_: (), DISCARDED, 14),
    "the dry run omits losses": (force_preview, "describe_losses", lambda *_: [], UNANNOUNCED, 159),
    "the dry run omits rewinds": (force_preview, "describe_effects", lambda _: [], UNANNOUNCED, 1),
    "an epoch forgets the copies": (Transfers, "keep_copied", lambda *_: None, RECOPIED, 3),
    "doctor advises a cancel": (
        availability,
        "format_replacement",
        lambda node: f"`dynamo member cancel`, `dynamo member commit replace {node} NEW`",
        NOT_REPAIRED,
        3,
    ),
    "a leaving node cannot stay": (targets, "is_leaving", lambda *_: False, DEAD_END, 0),
    "a node ignores commits": (OwnSettings, "follow", lambda *_: None, NOT_REPAIRED, 3),
}
"""The patch, the property that it breaks, and a seed to try first."""


@pytest.mark.rotating(3)
@pytest.mark.parametrize("seed", [*range(10), 101, 146, 184, 302])
def test_any_commands_keep_the_properties(seed):
    OperatorScenario(seed).run()


def test_a_stream_that_was_drained_beside_a_silent_joiner_continues():
    OperatorScenario(611934).run()


def test_a_node_that_a_forced_change_has_removed_takes_a_dead_ones_place():
    OperatorScenario(615294).run()


def test_a_joiner_that_returns_on_an_empty_disk_copies_again_before_the_change_ends():
    OperatorScenario(652839).run()


@pytest.mark.parametrize("seed", [621324, 623559, 671979])
def test_a_plan_warns_that_several_changes_in_one_outage_end_streams(seed):
    OperatorScenario(seed).run()


@pytest.mark.rotating(2)
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_breaks_its_property(name, monkeypatch, record_property):
    *patch, broken, first = BUGS[name]
    monkeypatch.setattr(*patch)
    for seed in (first, *range(200)):
        try:
            OperatorScenario(seed).run()
        except Violation as violation:
            if str(violation).startswith(broken):
                break
    else:
        pytest.fail(f"no seed detects that {name}")
    monkeypatch.undo()
    OperatorScenario(seed).run()
    if seed != first:
        record_property("advice", f"to skip the search, set the seed of {name!r} to {seed}")
