"""What the region commands refuse, and the epochs that they plan."""

from itertools import combinations, product

import pytest

from dynamo.config import ClusterConfig, NodeConfig, TableConfig
from dynamo.errors import InvalidRequest, Unavailable
from dynamo.kernel.node_core import build_initial_topology
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.change import RingChange, list_quorums
from dynamo.membership.reconfiguration.commands import CommandContext, Postponed, plan_command
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.topology import FORCED_STEP, Topology, finish_change, is_valid_successor
from dynamo.messages.admin.codec import parse_command
from dynamo.model.system_tables import CATALOG
from dynamo.protocol import PROTOCOL_MAX
from dynamo.strong.ballot_round import VoterSet
from dynamo.testing.cluster.cluster import build_first_ring

AP1 = ("ap1", "", "", 1.0, "127.0.0.1", 7500)


def found(regions: str, **tables: str) -> Topology:
    """Three nodes per region. Tables are strong, except `cart`."""
    nodes = [(f"{region or 'n'}{i}", region) for region in regions.split(",") for i in (1, 2, 3)]
    config = ClusterConfig(
        "test",
        "local",
        tuple(NodeConfig(name, 7400 + i, region=at) for i, (name, at) in enumerate(nodes)),
        tuple(
            TableConfig(
                name, id, conflict_rule="lww" if name == "cart" else "strong", regions=at or ()
            )
            for id, (name, at) in enumerate(tables.items(), 1)
        ),
        64,
    )
    return build_initial_topology(build_first_ring(config, len(nodes)), config)


def plan(
    topology: Topology, action: str, *fields: object, down: tuple[str, ...] = (), **changes: object
) -> Topology:
    """Plan on the last member that is up; `down` has prefixes of names."""
    *up, me = [node for node in topology.members if not node.startswith(down)]
    change = RingChange(topology, list_quorums(topology)) if topology.is_joint else None
    addresses = {node: (host, port) for node, host, port in topology.addresses}
    context = CommandContext(
        Voter(me, ""), True, topology, change, addresses, {*up}, Limits(), PROTOCOL_MAX, int, {*up}
    )
    command = parse_command(action, fields)
    after = plan_command(command, topology.epoch, context._replace(**changes))
    assert Topology.decoded(after.encoded()) == after
    assert after.epoch >= topology.epoch + FORCED_STEP or is_valid_successor(topology, after)
    return after


def evict(topology: Topology, name: str, *, force=False, accept_loss=False, down=()) -> Topology:
    return plan(topology, "evict region", name, force, accept_loss, down=(name, *down))


@pytest.mark.parametrize(
    ("regions", "command", "reason"),
    [
        ("", ("add region", "ap", *AP1), "region init"),
        ("", ("init region", "a b"), "the region"),
        ("", ("init region",), "takes a name"),
        ("", ("join", *AP1, "ap"), "region init"),
        ("eu", ("init region", "us"), "has regions already"),
        ("eu", ("add region", "eu", *AP1), "exists already"),
        ("eu", ("add region", "ap", *AP1, *AP1), "a member already"),
        ("eu", ("add region", "ap", *AP1[:-1], 7400), "eu1 already uses"),
        ("eu", ("add region", "ap", *AP1[:-1]), "needs a name"),
        ("eu", ("add region", "ap", "ap1", "", "", 0.0, "127.0.0.1", 7500), "weight above 0"),
        ("eu", ("remove region", "eu"), "only region"),
        ("eu,us", ("remove region", "eu"), "still stores cart"),
        ("eu,us", ("remove region", "mars"), "unknown region"),
        ("eu,us", ("evict region", "eu", True, True), "still reachable"),
        ("eu,us", ("evict region", "eu", "yes"), "two booleans"),
        ("eu,us", ("replace", "us1", *AP1, "eu"), "within its region"),
        ("eu,us", ("create table", "t", {"regions": "us:3", "n": 2}), "contradicts"),
        ("eu,us", ("cancel",), "nothing to cancel"),
    ],
)
def test_an_invalid_command_is_refused(regions: str, command: tuple, reason: str) -> None:
    with pytest.raises(InvalidRequest, match=reason):
        plan(found(regions, cart=""), *command)


def test_a_refused_removal_names_the_tables_that_users_can_move() -> None:
    tables = dict.fromkeys(["stock", "tx-catalog", "tx-index.orders", "tx.orders"], "eu:2,us:2")
    with pytest.raises(InvalidRequest, match="still stores stock, orders;"):
        plan(found("eu,us", **tables), "remove region", "us")


def test_a_transition_continues_once_the_ring_is_named() -> None:
    altered = plan(found("", cart=""), "alter table", "cart", {"n": 2})
    (table,) = plan(altered, "init region", "eu").schema.effective_tables("eu")
    assert (table.sides, table.is_settling) == ((3, 2), True)


def test_a_table_cannot_move_to_members_without_a_vote() -> None:
    adding = plan(found("eu", stock=""), "add region", "ap", *AP1)
    for topology in adding, finish_change(adding, {}):
        with pytest.raises(Unavailable):
            plan(topology, "alter table", "stock", {"regions": "ap:1"})
    assert plan(finish_change(adding, {"ap1": "a"}), "alter table", "stock", {"regions": "ap:1"})


def test_an_unreachable_region_is_not_removed() -> None:
    with pytest.raises(InvalidRequest, match="us2 cannot be reached"):
        plan(found("eu,us", cart=""), "remove region", "us", down=("us2",))


def test_evicting_a_region_that_is_being_added_cancels_that() -> None:
    before = found("eu", stock="")
    after = evict(plan(before, "add region", "ap", *AP1), "ap")
    assert (after.members, after.is_joint, after.evicted) == (before.members, False, ("ap1",))


def test_a_node_of_a_former_region_does_not_join_the_last_one_by_default() -> None:
    topology = evict(found("eu,us", cart="eu:3,us:3"), "us")
    with pytest.raises(InvalidRequest, match="name its region"):
        plan(topology, "join", "us1", *AP1[1:])
    assert plan(topology, "join", "us1", *AP1[1:], "eu").region_of("us1") == "eu"


def test_a_minority_cannot_evict_even_by_force() -> None:
    topology = found("eu,us,ap", stock="eu:2,us:2,ap:1")
    with pytest.raises(InvalidRequest, match="no majority"):
        evict(topology, "eu", force=True, accept_loss=True, down=("us",))


def test_the_last_region_recovers_after_giving_up_the_other_votes() -> None:
    topology = found("eu,us,ap", stock="eu:2,us:2,ap:1")
    topology = plan(topology, "force", *[n for n in topology.members if n[:2] != "ap"])
    topology = evict(topology, "eu", down=("us",))
    with pytest.raises(InvalidRequest, match="--accept-loss"):
        evict(topology, "us", force=True)
    assert evict(topology, "us", accept_loss=True).schema.table("stock").regions == (("ap", 1),)


def test_a_forced_eviction_needs_every_survivor_in_the_same_epoch() -> None:
    with pytest.raises(Unavailable, match="us1"):
        evict(found("eu,us", stock="eu:2,us:2"), "eu", force=True, down=("us1",))


def test_a_move_that_the_lost_region_may_have_finished_alone_is_a_loss() -> None:
    moving = plan(found("eu,us", stock="eu:2,us:2"), "alter table", "stock", {"regions": "eu:3"})
    with pytest.raises(InvalidRequest, match="stock"):
        evict(moving, "eu", force=True)
    assert evict(moving, "us").schema.table("stock").regions == (("eu", 2),)


def test_a_recopy_outlasts_cancel_force_and_alterations() -> None:
    topology = evict(found("eu,us,ap", stock="eu:2,us:2,ap:1"), "eu")
    for command in ("cancel",), ("leave", "us1"):
        with pytest.raises(InvalidRequest, match="wait"):
            plan(topology, *command)
    moved = plan(topology, "alter table", "stock", {"regions": "us:3"})
    back = plan(moved, "alter table", "stock", {"regions": "us:2,ap:1"})
    for each in moved, back, plan(moved, "cancel"), plan(topology, "force"):
        assert each.is_recopying
    assert not finish_change(topology, {}).is_joint


@pytest.mark.parametrize(("eu", "us", "ap"), [*product((1, 2, 3), (1, 2, 3), (1, 3))])
def test_every_quorum_after_an_eviction_meets_every_earlier_one(eu: int, us: int, ap: int) -> None:
    before = found("eu,us,ap", stock=f"eu:{eu},us:{us},ap:{ap}")
    (old,) = before.schema.effective_tables()
    if eu >= old.w:
        with pytest.raises(InvalidRequest, match="majority"):
            evict(before, "eu", force=True)
        return
    after = evict(before, "eu")
    (new,) = after.schema.effective_tables()
    owners = after.ring.preference_list(0, new.placement)
    voters = VoterSet([owners], new.w_least)
    for written in combinations(before.ring.preference_list(0, old.placement), old.w):
        others = [node for node in owners if node not in written]
        assert not voters.is_quorum(others)
        assert len(others) < new.r + new.extra
    assert voters.is_quorum(owners)


@pytest.mark.parametrize(
    ("change", "regions", "error"),
    [
        (("leave", "us1"), "us:3", InvalidRequest),
        (("remove region", "us"), "us:1", InvalidRequest),
        (("remove region", "us"), None, Unavailable),
        (("add region", "ap", *AP1), "ap:1", Unavailable),
        (("join", *AP1, "us"), "us:4", Unavailable),
    ],
)
def test_a_table_created_during_a_change_must_fit_both_rings(change, regions, error) -> None:
    joint = plan(found("eu,us", cart="eu:3"), *change)
    options = {"regions": regions} if regions else {}
    with pytest.raises(error):
        plan(joint, "create table", "new", options)
    after = plan(joint, "create table", "new", {"regions": "eu:2"})
    assert after.copy_start == joint.copy_start
    cancelled = plan(after, "cancel")
    again = plan(cancelled, *change)
    assert again.copy_start.epoch == again.epoch


def test_a_late_removal_does_not_move_the_shared_tables() -> None:
    topology = found("eu,us", **{CATALOG: "us:3", "tx.orders": "eu:3"})
    up, command = {*topology.members}, parse_command("remove region", ("us",))
    context = CommandContext(
        topology.voters[0], True, topology, None, {}, up, Limits(), PROTOCOL_MAX, int
    )
    timely = plan_command(command, topology.epoch, context)
    assert isinstance(timely, Postponed)
    assert timely.preparation is not None
    with pytest.raises(InvalidRequest, match="planned on epoch"):
        plan_command(command, topology.epoch - 1, context)
