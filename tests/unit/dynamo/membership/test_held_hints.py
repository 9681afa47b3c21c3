"""A leave is reported to wait for hints only if the leaver cannot hand them over."""

from dataclasses import replace

import pytest

from dynamo.config import TableConfig, builtin
from dynamo.membership.reconfiguration.plan import Leave, plan_change
from dynamo.ring.joint import Rings
from dynamo.testing.cluster.cluster import build_first_ring
from dynamo.toolkit.health.leavers import find_held_hints
from dynamo.toolkit.health.reports import DiskStatus, NodeStatus

RING = build_first_ring(replace(builtin(5), partitions=8), 5)
RINGS = Rings(RING, plan_change(Leave("n5"), RING).target)


def describe(down=("n1",), full=(), owner="n1", w=2) -> str:
    """n5 leaves, and has hints for `owner`."""
    statuses = {name: NodeStatus(disk=DiskStatus(full=True)) for name in full}
    statuses["n5"] = NodeStatus(peers=dict.fromkeys(down, "down"), hints={owner: 3})
    findings = find_held_hints(RINGS, [TableConfig("cart", 1, 3, 2, w)], statuses)
    return " ".join(finding.problem for finding in findings)


@pytest.mark.parametrize(
    "state",
    [
        {},
        {"full": ["n2"]},
        {"full": ["n2", "n3"], "w": 1},
        {"owner": "n2"},
    ],
)
def test_a_leave_that_can_finish_has_no_warning(state):
    assert not describe(**state)


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"full": ["n2", "n3"]}, "only 1 of the 2"),
        ({"down": ["n1", "n2"], "w": 3}, "only 2 of the 3"),
    ],
)
def test_a_warning_names_the_reason(state, reason):
    assert reason in describe(**state)
