"""Which sets of nodes count as able to serve a table."""

from dataclasses import replace

import pytest

from dynamo.config import builtin
from dynamo.model.effective_tables import stricter
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo_node.observability.health import is_table_available


@pytest.mark.parametrize(
    ("nodes", "up", "name", "changes", "is_available"),
    [
        (3, 2, "ledger", {}, True),
        (3, 1, "ledger", {}, False),
        (3, 1, "catalog", {}, False),
        (3, 1, "catalog", {"r": 1, "w": 1}, True),
        (3, 1, "ledger", {"n": 1, "r": 1, "w": 1}, False),
        (6, 4, "ledger", {}, True),
        (6, 2, "ledger", {}, False),
        (6, 2, "cart", {}, True),
        (6, 2, "cart", {"sloppy": False}, False),
    ],
)
def test_a_table_needs_quorums_for_half_of_its_keys(
    nodes: int, up: int, name: str, changes: dict[str, int], is_available: bool
) -> None:
    config = builtin(nodes)
    rings = Rings(plan([Member(node.name, node.name, "", 1) for node in config.nodes], 256, 3).ring)
    table = replace(config.table(name), **changes)
    assert is_table_available(table, rings, set(rings.members[:up])) == is_available


@pytest.mark.parametrize("sloppy", [False, True])
def test_a_table_needs_its_larger_quorum_while_n_changes(sloppy: bool) -> None:
    config = builtin(5)
    rings = Rings(plan([Member(node.name, node.name, "", 1) for node in config.nodes], 16, 5).ring)
    before = replace(config.table("cart"), sloppy=sloppy)
    table = stricter(before, replace(before, n=5, r=3, w=3))
    assert is_table_available(table, rings, set(rings.members[:4]))
    assert not is_table_available(table, rings, set(rings.members[:3]))
