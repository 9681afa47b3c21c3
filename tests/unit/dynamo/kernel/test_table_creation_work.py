"""Creating a table does not encode, parse or compare the existing ones again."""

from cProfile import Profile

import msgpack
import pytest
from clusters.membership_cluster import N1, MembershipCluster

from dynamo.messages.kv import CLUSTER_REQUEST, ClusterRequest, ClusterResponse
from dynamo_client._cluster.table_history import TableHistory
from dynamo_client._cluster.view import View, parse_view

CALLS_PER_TABLE = 10
"""Python calls per node and existing table. Components rebuild their sets of table ids."""


def change(cluster: MembershipCluster, action: str, *fields: object) -> View:
    """Run a table command, and return the view that a client then gets."""
    assert cluster.admin(N1, f"{action} table", *fields).verdict == "won"
    response = cluster.ask(N1, ClusterRequest(CLUSTER_REQUEST, cluster.next_id()))
    return parse_view(ClusterResponse(*msgpack.unpackb(msgpack.packb(response), use_list=False)))


@pytest.mark.slow
def test_existing_tables_add_few_calls() -> None:
    cluster, history, counts = MembershipCluster(), TableHistory(), []
    for number in range(45):
        with Profile() as profile:
            history.link(change(cluster, "create", f"counted-{number}", {}))
        in_python = [entry for entry in profile.getstats() if not isinstance(entry.code, str)]
        counts.append(sum(entry.callcount for entry in in_python))
    growth = min(counts[40:]) - min(counts[:5])
    assert growth / 40 / len(cluster.cores) <= CALLS_PER_TABLE


def test_views_and_epochs_follow_every_kind_of_change() -> None:
    cluster, strong = MembershipCluster(), {"conflict_rule": "strong"}
    for command, solely_named in [
        (("create", "tx.a", strong), {"tx.a"}),
        (("create", "a", {}), {"tx.a"}),
        (("alter", "a", {"ttl": "5s"}), {"tx.a"}),
        (("create", "tx.b", strong), {"tx.a", "tx.b"}),
        (("drop", "a"), {"tx.b"}),
        (("create", "a", {}), {"tx.b"}),
    ]:
        view, topology = change(cluster, *command), cluster.cores[N1].topology
        assert view.tables == {table.id: table for table in topology.schema.tables}
        assert view.by_name == {table.name: table for table in topology.schema.tables}
        assert {view.tables[id].name for id in view.solely_named} == solely_named
        assert msgpack.packb(msgpack.unpackb(topology.encoded())) == topology.encoded()
