"""A table can be dropped while the ring changes, once every node understands that."""

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N4, populated_cluster

from dynamo.limits import Limits
from dynamo.membership.reconfiguration.table_commands import plan_table_command
from dynamo.membership.topology import is_valid_successor
from dynamo.messages.admin.codec import parse_command

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_change_goes_on_without_the_tables_of_the_largest_n(is_cancelled: bool) -> None:
    cluster = populated_cluster()
    assert cluster.admin(N1, "alter table", "cart", {"n": 2}).verdict == "won"
    while cluster.cores[N1].topology.schema.before:
        cluster.pass_ms(100)
    cluster.hold(N4)
    cluster.join(N1, N4)
    for table in cluster.cores[N1].topology.schema.tables:
        if table.name != "cart":
            assert cluster.admin(N2, "drop table", table.name).verdict == "won"
    topology = cluster.cores[N1].topology
    assert topology.target.n_max == 2
    assert "join n4" in topology.change
    if is_cancelled:
        cluster.admin(N1, "cancel")
    cluster.release(N4)
    cluster.pass_ms(2000)
    assert len(cluster.cores[N1].topology.ring.names) == (3 if is_cancelled else 4)
    assert {cluster.read(N1, key) for key in KEYS} == {(b"old",)}


def test_the_drop_keeps_both_rings() -> None:
    cluster = populated_cluster()
    cluster.hold(N4)
    cluster.join(N1, N4)
    joint = cluster.cores[N1].topology
    drop = parse_command("drop table", ("cart",))
    planned = plan_table_command(drop, joint, Limits())
    assert is_valid_successor(joint, planned)
    assert not is_valid_successor(joint, planned._replace(target=None))
