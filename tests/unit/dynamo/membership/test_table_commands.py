"""Validation of table commands."""

import pytest

from dynamo.config import N_LIMIT
from dynamo.errors import InvalidRequest
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.table_commands import plan_table_command
from dynamo.membership.topology import Topology, initial_topology
from dynamo.messages.admin.codec import parse_command
from dynamo.model.schema import founding_schema, revert_table
from dynamo.model.types import NodeId
from dynamo.ring.ring import Member, Ring
from dynamo.transactions.storage.layout import name_items

THREE = tuple(NodeId(f"n{number}") for number in range(3))


def build_topology(nodes: tuple[NodeId, ...] = THREE) -> Topology:
    """One partition, no tables."""
    ring = Ring(1, 1, tuple(Member(node, node, "", 1.0) for node in nodes), (nodes,), 3)
    return initial_topology(ring)._replace(schema=founding_schema(()))


def apply_command(topology: Topology, action: str, *fields: object) -> Topology:
    return plan_table_command(parse_command(f"{action} table", fields), topology, Limits())


def test_n_above_the_ring_limit_is_refused() -> None:
    """Peers would disconnect a node that proposed such a ring."""
    first = build_topology(tuple(NodeId(f"n{number}") for number in range(N_LIMIT + 1)))
    created = apply_command(first, "create", "wide", {"n": N_LIMIT})
    assert Topology.decoded(created.encoded()).ring.n_max == N_LIMIT
    with pytest.raises(InvalidRequest, match="n_max = 33 is out of range"):
        apply_command(first, "create", "wide", {"n": N_LIMIT + 1})


def test_repeated_drop_spares_a_recreated_table() -> None:
    created = apply_command(build_topology(), "create", "orders", {})
    old = created.schema.table("orders").id
    dropped = apply_command(created, "drop", "orders", old)
    assert dropped.schema.is_dropped(old)
    again = apply_command(dropped, "create", "orders", {})
    with pytest.raises(InvalidRequest, match="was recreated"):
        apply_command(again, "drop", "orders", old)
    assert not apply_command(again, "drop", "orders").schema.tables


def test_a_codec_is_recorded() -> None:
    command = parse_command("create table", ("text", {"codec": "json"}))
    created = plan_table_command(command, build_topology(), Limits())
    assert Topology.decoded(created.encoded()).schema.table("text").codec == "json"


def test_a_new_table_has_a_pr() -> None:
    def create(options):
        command = parse_command("create table", ("text", options))
        planned = plan_table_command(command, build_topology(), Limits())
        return Topology.decoded(planned.encoded()).schema.table("text")

    assert create({}).pr == 1
    assert create({"pr": None}).pr is None
    with pytest.raises(InvalidRequest, match="sloppy quorums"):
        create({"pr": 0, "sloppy": False})


@pytest.mark.parametrize(
    ("change", "pr"), [({"r": 1}, 2), ({"sloppy": False}, 2), ({"r": 1, "pr": 0}, 0)]
)
def test_a_cancelled_alteration_restores_the_pr_that_followed_it(change, pr) -> None:
    created = apply_command(build_topology(), "create", "text", {"pr": 2})
    schema = apply_command(created, "alter", "text", change).schema
    table = revert_table(schema.table("text"), *schema.before)
    assert (table.r, table.sloppy, table.pr) == (2, True, pr)


@pytest.mark.parametrize(
    ("pr", "change", "meanwhile", "back"),
    [(0, {"sloppy": False}, None, {"sloppy": True}), (2, {"r": 1}, 1, {"r": 2})],
)
def test_a_table_keeps_its_pr_while_another_setting_overrides_it(pr, change, meanwhile, back):
    created = apply_command(build_topology(), "create", "text", {"pr": pr})
    altered = Topology.decoded(apply_command(created, "alter", "text", change).encoded())
    assert altered.schema.table("text").effective_pr == meanwhile
    assert apply_command(altered, "alter", "text", back).schema.table("text").effective_pr == pr


@pytest.mark.parametrize("name", ["orders", "o" * 60])
def test_a_drop_marks_the_transactional_table_of_that_name(name: str) -> None:
    topology = build_topology()
    for table in name, name_items(name), name_items("other"):
        topology = apply_command(topology, "create", table, {"conflict_rule": "strong"})
    dropped = Topology.decoded(apply_command(topology, "drop", name).encoded())
    assert dropped.schema.shadowed == (dropped.schema.table(name_items(name)).id,)
    assert apply_command(dropped, "drop", name_items(name)).schema.shadowed == ()


def test_compression_is_recorded() -> None:
    command = parse_command("create table", ("text", {"compression": "zstd"}))
    created = plan_table_command(command, build_topology(), Limits())
    assert Topology.decoded(created.encoded()).schema.table("text").compression == "zstd"
