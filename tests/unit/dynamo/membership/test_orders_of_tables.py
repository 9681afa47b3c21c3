"""Orders about tables that no ring could serve."""

import pytest

from dynamo.errors import InvalidRequest
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.table_commands import with_tables
from dynamo.membership.topology import Topology, founding
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.model.schema import founding_schema
from dynamo.model.types import NodeId
from dynamo.ring.ring import N_LIMIT, Member, Ring

THREE = tuple(NodeId(f"n{number}") for number in range(3))


def founded(nodes: tuple[NodeId, ...] = THREE) -> Topology:
    """One partition, no tables."""
    ring = Ring(1, 1, tuple(Member(node, node, "", 1.0) for node in nodes), (nodes,), 3)
    return founding(ring)._replace(schema=founding_schema(()))


def ordered(topology: Topology, action: str, *fields: object) -> Topology:
    return with_tables(
        AdminRequest(ADMIN_REQUEST, 1, f"{action} table", 0, fields), topology, Limits()
    )


def test_an_n_that_no_ring_can_have_is_refused_and_not_proposed() -> None:
    """Whoever was sent such a ring closed the link to the proposer."""
    first = founded(tuple(NodeId(f"n{number}") for number in range(N_LIMIT + 1)))
    made = ordered(first, "create", "wide", {"n": N_LIMIT})
    assert Topology.decoded(made.encoded()).ring.n_max == N_LIMIT
    with pytest.raises(InvalidRequest, match="n_max = 33 is out of range"):
        ordered(first, "create", "wide", {"n": N_LIMIT + 1})


def test_a_drop_that_comes_again_leaves_a_later_table_of_the_same_name() -> None:
    created = ordered(founded(), "create", "orders", {})
    old = created.schema.table("orders").id
    dropped = ordered(created, "drop", "orders", old)
    assert dropped.schema.is_dropped(old)
    again = ordered(dropped, "create", "orders", {})
    with pytest.raises(InvalidRequest, match="was recreated"):
        ordered(again, "drop", "orders", old)
    assert not ordered(again, "drop", "orders").schema.tables
