"""The tables that `dynamo-node recover` gives back to a cluster that was bootstrapped again."""

import msgpack
import pytest
from clusters.membership_cluster import N1, N2, MembershipCluster

from dynamo.config import builtin, format_regions
from dynamo.kernel.node_core import build_initial_topology
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.epochs import EpochState
from dynamo.membership.reconfiguration.paxos import Acceptor, Voter
from dynamo.membership.reconfiguration.rewinding import skip_ids
from dynamo.membership.topology import Topology, force_epoch, with_schema, with_voter
from dynamo.testing.cluster.cluster import build_first_ring
from dynamo_node.recovery.metadata import (
    NodeMetadata,
    find_conflicts,
    merge_metadata,
    rebuilt_partitions,
)

FOUNDED = MembershipCluster().first


def create(topology: Topology, name: str, id_gap: int) -> Topology:
    options = {"n": 1, "conflict_rule": "strong"}
    schema = skip_ids(topology.schema, id_gap).created(name, options, 3, Limits())
    return with_schema(topology, schema, f"create {name}")


def recover(current: Topology, old: Topology) -> Topology:
    stores = [
        NodeMetadata(N1, b"", EpochState(topology, True, Acceptor()), frozenset())
        for topology in (current, old)
    ]
    return merge_metadata(*stores, is_complete=False).topology


def test_a_table_returns_if_the_new_cluster_merely_skipped_its_id() -> None:
    old = create(FOUNDED, "accounts", 100)
    merged = recover(create(FOUNDED, "since", 5000), old)
    assert find_conflicts(merged, old) == []
    assert [table.name for table in merged.schema.tables[-2:]] == ["accounts", "since"]


def test_a_table_stays_out_if_its_id_was_used_again() -> None:
    old, current = create(FOUNDED, "accounts", 100), create(FOUNDED, "since", 100)
    dropped = with_schema(current, current.schema.without("since"), "drop since")
    for topology in current, dropped:
        assert "accounts" not in [table.name for table in recover(topology, old).schema.tables]


def test_an_older_store_does_not_bring_back_a_dropped_table() -> None:
    older = create(FOUNDED, "accounts", 100)
    old = with_schema(older, older.schema.without("accounts"), "drop accounts")
    assert recover(recover(FOUNDED, old), older).schema.tables == FOUNDED.schema.tables


def test_a_table_that_was_being_resized_returns_to_the_owners_of_its_data() -> None:
    old = create(FOUNDED, "accounts", 100)
    old = with_schema(old, old.schema.altered("accounts", {"n": 3}, 3, Limits()), "alter")
    assert recover(FOUNDED, old).schema.table("accounts").n == 1


def found_regions(regions: str) -> Topology:
    config = builtin(3, regions=regions or ())
    return build_initial_topology(build_first_ring(config, len(config.nodes)), config)


@pytest.mark.parametrize(
    ("before", "regions", "after", "expected"),
    [
        ("eu,us,ap", "eu:2,us:2,ap:1", "eu,us,ap", "eu:2,us:2,ap:1"),
        ("eu,us,ap", "eu:2,us:2,ap:1", "eu,us", None),
        ("eu,us", "us:3", "", ""),
        ("", "", "eu,us", "eu:3"),
    ],
)
def test_a_table_returns_if_its_regions_exist(before, regions, after, expected) -> None:
    first = found_regions(before)
    options = {"conflict_rule": "strong", **({"regions": regions} if regions else {})}
    old = with_schema(
        first, first.schema.created("accounts", options, 9 if before else 3, Limits()), ""
    )
    tables = recover(found_regions(after), old).schema.tables
    assert {t.name: format_regions(t.regions) for t in tables}.get("accounts") == expected


def test_only_the_store_that_was_forced_into_service_has_started_over() -> None:
    def build(incarnation: str, topology: Topology) -> NodeMetadata:
        state = EpochState(topology, False, Acceptor())
        return NodeMetadata(N2, msgpack.packb((incarnation, 1, 0)), state, frozenset())

    forced = force_epoch(FOUNDED, frozenset({N2}), Voter(N1, "a"))
    voting = with_voter(forced, Voter(N2, "b"))
    first, second, third = build("a", FOUNDED), build("b", voting), build("c", voting)
    assert rebuilt_partitions(build("b", forced), first) == frozenset()
    assert rebuilt_partitions(second, first) == frozenset()
    assert rebuilt_partitions(third, second) == third.owned() != frozenset()
