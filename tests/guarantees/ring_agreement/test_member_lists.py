"""A list of members as one change: consent, dead members, waiting nodes and change streams."""

import pytest
from clusters.membership_cluster import CART, KEYS, MembershipCluster, address_of

from dynamo.errors import Code
from dynamo.membership.reconfiguration.candidates import EXPIRY_MS, GATHER_LISTED_MS, GATHER_MS
from dynamo.membership.reconfiguration.change import CONSUMER_PAUSE_MS
from dynamo.membership.reconfiguration.plan import list_nodes
from dynamo.messages.kv import FAILED
from dynamo.messages.membership import ANNOUNCE_NODE, AnnounceNode
from dynamo.messages.stream import WATCH, WATCH_RESPONSE, Watch
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.repair.handoff.transfers import Transfers
from dynamo_client.cli.plan_streams import name_endangered

pytestmark = pytest.mark.slow


def node(number, zone="", weight=1.0):
    return f"n{number}", "", zone, weight, *address_of(f"n{number}")


def commit(cluster, nodes, removed=(), via="n1"):
    listed = tuple(node(each) if isinstance(each, int) else each for each in nodes)
    return cluster.admin(via, "members", listed, tuple(f"n{each}" for each in removed))


def build(founders=3, spares=0, zones=""):
    cluster = MembershipCluster(founders)
    if zones:
        commit(cluster, [node(*each) for each in enumerate(zones, 1)])
        finish(cluster)
    for key in KEYS:
        cluster.put_ok("n1", key, b"v")
    for number in range(founders + 1, founders + spares + 1):
        cluster.add(f"n{number}")
    return cluster


def finish(cluster, via="n1", step=lambda: None):
    for _ in range(200):
        cluster.pass_ms(250, 125)
        step()
        if not (topology := cluster.cores[via].topology).is_joint:
            return topology
    raise AssertionError(cluster.cores[via].kernel.status()["change"])


def assert_on_every_owner(cluster, ring):
    for key in KEYS:
        partition, item = cluster.place(key)
        assert all(cluster.stores[at].get(item) for at in ring.preference_list(partition, 3))


def announce(cluster, settings, is_automatic=False, group_size=1):
    message = AnnounceNode(ANNOUNCE_NODE, cluster.next_id(), settings, is_automatic, group_size)
    return cluster.ask("n1", message)


class Stream:
    def __init__(self, cluster, table=CART):
        self.cluster, self.table, self.cursor, self.keys = cluster, table, b"", set()
        self.poll("n1")

    def poll(self, via):
        """Read to the end, and return the code of a failure."""
        while True:
            request = Watch(
                WATCH, self.cluster.next_id(), deadline_ms=1, table=self.table, cursor=self.cursor
            )
            page = self.cluster.ask(via, request)
            if page.kind != WATCH_RESPONSE:
                return page.code
            self.cursor = page.cursor
            self.keys.update(page.keys)
            if not page.left:
                return None


def test_any_mix_is_one_change_and_a_repeat_is_none():
    cluster = build(4, 3)
    wanted = [node(1, "a"), node(2, "b", 2.0), node(5, "c"), node(6, "a"), node(7, "c")]
    for _ in range(2):
        assert commit(cluster, wanted, (3, 4))[2:4] == ("won", 2)
    assert cluster.cores["n1"].topology.is_pending
    ring = finish(cluster).ring
    assert [(at.node, at.zone, at.weight) for at in ring.members] == [
        (at[0], *at[2:4]) for at in wanted
    ]
    assert commit(cluster, wanted[::-1], (3, 4))[2:4] == ("won", 4)
    assert_on_every_owner(cluster, ring)


@pytest.mark.parametrize(
    ("nodes", "removed", "reason"),
    [
        ([1, 2, 3], (), "--remove n4"),
        ([1, 2, 3, 4], (4,), "both listed and removed"),
        ([1, 2, 3, 4, 4], (), "listed twice"),
        ([1, 2], (3, 4), "fewer than the 3"),
        ([], (1, 2, 3, 4), "0 members"),
        ([1, 2, 3, 4, ("n5", *node(1)[1:])], (), "n1 already uses"),
        ([1, 2, 3, 4, 5, ("n6", *node(5)[1:])], (), "already uses"),
        ([1, 2, 3, node(4, "\x1b")], (), "printable"),
        ([1, 2, 3, node(4, "", float("nan"))], (), "finite"),
        ([1, 2, 3, (*node(4), "eu")], (), "has no regions"),
        ([1, 2, 3, (*node(4), "", -1)], (), "workers"),
    ],
)
def test_an_invalid_list_changes_nothing(nodes, removed, reason):
    response = commit(MembershipCluster(4), nodes, removed)
    assert (response.verdict, response.epoch) == ("refused", 1)
    assert reason in response.text


def test_requests_do_not_wait_for_the_copying(monkeypatch):
    monkeypatch.setattr(Transfers, "_pick_source", lambda *_: None)
    cluster = build(3, 3)
    ledger = cluster.config.table("ledger").id

    def put(via, key, value):
        operation = cluster.put_message(key, value).operation
        request = StrongPut(
            STRONG_PUT, cluster.next_id(), 0, 0, ledger, key, b"", -1, value, operation
        )
        assert cluster.ask(via, request).kind != FAILED

    for key in KEYS:
        put("n1", key, b"v")
    commit(cluster, [4, 5, 6], (1, 2, 3))
    cluster.pass_ms(500)
    for key, via in zip(KEYS, ["n1", "n4"] * 8, strict=False):
        request = StrongGet(STRONG_GET, cluster.next_id(), 0, 0, ledger, key, b"")
        assert cluster.ask(via, request).payload == b"v"
        assert cluster.read(via, key) == (b"v",)
        put(via, key, b"later")
        cluster.put_ok(via, key, b"later")
    assert not cluster.cores["n1"].topology.is_pending
    assert cluster.cores["n1"].kernel.status()["change"]["ready"] == 0


def test_a_stuck_change_takes_a_new_address_or_the_old_list():
    cluster = build()
    commit(cluster, [1, 2, 3, (*node(4)[:5], 9)])
    commit(cluster, [1, 2, 3, 4])
    assert cluster.cores["n1"].members()["n4"] == address_of("n4")
    assert commit(cluster, [1, 2, 3], (4,)).verdict == "won"
    assert cluster.cores["n1"].topology.target is None
    assert cluster.cores["n1"].topology.ring.owners == cluster.ring.owners


@pytest.mark.parametrize("is_one_command", [False, True])
def test_two_dead_nodes_leave_without_force(is_one_command):
    cluster = build(5, zones="abccc")
    schema, stream = cluster.cores["n1"].topology.schema, Stream(cluster)
    cluster.stop("n4"), cluster.stop("n5")
    assert "no majority" in commit(cluster, [1, 4, 5], (2, 3)).text
    assert "no majority" in cluster.admin("n1", "leave", "n3").text
    if is_one_command:
        commit(cluster, [1, 2, 3], (4, 5))
    else:
        cluster.admin("n1", "leave", "n4")
        (blocker,) = cluster.cores["n1"].kernel.status()["change"]["blockers"]
        assert "`dynamo member commit leave n5`" in blocker
        assert cluster.admin("n1", "leave", "n3").verdict == "refused"
        cluster.admin("n1", "leave", "n5")
    topology = finish(cluster, step=lambda: stream.poll("n1"))
    assert (topology.members, topology.schema, topology.given_up) == (
        ("n1", "n2", "n3"),
        schema,
        (),
    )
    assert_on_every_owner(cluster, topology.ring)
    assert stream.poll("n1") is None


def test_too_few_sources_need_force_which_spares_other_tables():
    cluster = build(5)
    assert cluster.admin("n1", "create table", "safe", {"w": 3}).verdict == "won"
    cluster.stop("n4"), cluster.stop("n5")
    commit(cluster, [1, 2, 3], (4, 5))
    cluster.pass_ms(8000, 500)
    assert "member force n4 n5" in cluster.cores["n1"].kernel.status()["change"]["blockers"][0]
    assert cluster.admin("n1", "force", "n4").verdict == "won"
    cluster.pass_ms(2000, 500)
    assert (
        "member force n5` may lose" in cluster.cores["n1"].kernel.status()["change"]["blockers"][0]
    )
    assert cluster.admin("n1", "force", "n4", "n5").verdict == "won"
    assert_on_every_owner(cluster, finish(cluster).ring)
    core = cluster.cores["n1"]
    assert core.kernel.state.rewinds.find_time_ms(CART)
    assert not core.kernel.state.rewinds.find_time_ms(core.config.table("safe").id)


def test_a_running_stream_outlives_every_member_and_a_paused_one_is_told():
    cluster, written = build(3, 3), set()
    running, paused = Stream(cluster), Stream(cluster)
    commit(cluster, [4, 5, 6], (1, 2, 3))
    assert paused.poll("n4") is None

    def step():
        cluster.put_ok("n4", key := b"new-%d" % len(written), b"v")
        written.add(cluster.place(key)[1])
        assert running.poll("n4") is None

    assert_on_every_owner(cluster, finish(cluster, "n4", step).ring)
    assert running.keys >= written
    assert paused.poll("n4") == Code.CURSOR_TOO_OLD


def shrink_past_saved_cursors(*sizes: int) -> tuple[list[str], list[str]]:
    """Return the tables whose cursors have ended, and those that the plans have named."""
    cluster, announced = build(5), set()
    tables = [cluster.config.table(name) for name in ("cart", "ledger")]
    streams = {table.name: Stream(cluster, table.id) for table in tables}
    for size in sizes:
        commit(cluster, range(1, size + 1), range(size + 1, 6))
        announced.update(name_endangered(*cluster.cores["n1"].topology.rings.both, tables))
        finish(cluster)
    return [name for name, stream in streams.items() if stream.poll("n1")], sorted(announced)


@pytest.mark.parametrize(("size", "ended"), [(4, []), (3, ["cart", "ledger"])])
def test_one_change_ends_a_saved_cursor_only_if_the_plan_says_so(size, ended):
    assert shrink_past_saved_cursors(size) == (ended, ended)


def test_two_removals_end_a_saved_cursor():
    """The two nodes may be the only ones that have logged a write."""
    assert shrink_past_saved_cursors(4, 3) == (["cart", "ledger"], [])


def test_a_shrinking_cluster_waits_for_a_slow_consumer_only_if_there_is_one():
    for is_watched in False, True:
        cluster = build(5)
        streams = [Stream(cluster, cluster.config.table("ledger").id)] if is_watched else []
        commit(cluster, [1, 2, 3], (4, 5))
        cluster.pass_ms(CONSUMER_PAUSE_MS - 5000, 1000)
        assert cluster.cores["n1"].topology.is_joint == is_watched
        assert not any(stream.poll("n1") for stream in streams)
        # A new table neither prolongs the wait nor undoes the handover.
        assert cluster.admin("n1", "create table", "later", {}).verdict == "won"
        cluster.pass_ms(12_000, 1000)
        assert not cluster.cores["n1"].topology.is_joint
        assert not any(stream.poll("n1") for stream in streams)


@pytest.mark.parametrize("table", ["cart", "ledger"])
def test_a_cancel_ends_no_stream_even_at_a_node_that_missed_the_change(table):
    cluster = build(3, 3)
    stream = Stream(cluster, cluster.config.table(table).id)
    cluster.stop("n3")
    commit(cluster, range(1, 8))
    cluster.pass_ms(500)
    assert stream.poll("n1") is None
    assert cluster.admin("n1", "cancel").verdict == "won"
    cluster.start("n3")
    cluster.pass_ms(500)
    assert stream.poll("n3") is None


def test_growth_moves_each_replica_once_and_keeps_a_saved_cursor():
    cluster = build(3, 5)
    stream = Stream(cluster)
    commit(cluster, range(1, 9))
    assert len(finish(cluster).ring.gains(cluster.ring, 3)) == 16 * 3 * 5 // 8
    for key in KEYS:
        cluster.put_ok("n1", key, b"later")
    assert stream.poll("n1") is None
    assert stream.keys == {cluster.place(key)[1] for key in KEYS}


@pytest.mark.parametrize("command", [("join",), ("replace", "n3")])
@pytest.mark.parametrize(("given", "zone"), [("", "own"), ("other", "other")])
def test_a_node_keeps_its_zone_unless_the_command_names_one(command, given, zone):
    cluster = MembershipCluster()
    announce(cluster, node(4, "own"))
    cluster.admin("n1", *command, *node(4, given))
    assert list_nodes(cluster.cores["n1"].topology.target)["n4"].member.zone == zone


@pytest.mark.parametrize("has_finished", [False, True])
def test_a_successor_that_has_joined_replaces_only_a_dead_node(has_finished):
    cluster = build(3, 1)
    cluster.stop("n3")
    cluster.join("n1", "n4")
    if has_finished:
        finish(cluster)
    assert cluster.admin("n1", "replace", "n2", *node(4)).verdict == "refused"
    assert cluster.admin("n1", "replace", "n3", *node(4)).verdict == "won"
    assert finish(cluster).members == ("n1", "n2", "n4")


def test_automatic_nodes_join_together():
    cluster = MembershipCluster()
    announce(cluster, node(9), True)
    cluster.pass_ms(EXPIRY_MS, 500)
    announce(cluster, node(4, "a"), True, 2)
    cluster.pass_ms(2 * GATHER_MS, 500)
    assert cluster.join("n1", "n4").verdict == "busy"
    announce(cluster, node(5, "b"), True, 2)
    announce(cluster, node(6))
    announce(cluster, (*node(7), "elsewhere"), True)
    cluster.pass_ms(GATHER_MS, 500)
    assert cluster.join("n1", "n4").verdict == "won"
    joined = cluster.cores["n1"].topology.target.members[3:]
    assert [(each.node, each.zone) for each in joined] == [("n4", "a"), ("n5", "b")]


def test_a_listed_node_that_never_starts_only_delays_the_others():
    cluster = MembershipCluster()
    for _ in range(4):
        announce(cluster, node(4), True, 2)
        cluster.pass_ms(GATHER_LISTED_MS / 4, 500)
    assert cluster.join("n1", "n4").verdict == "won"


@pytest.mark.parametrize("settings", [(), ("n 4", *node(4)[1:]), node(4, "z" * 999)])
def test_a_malformed_announcement_is_refused(settings):
    cluster = MembershipCluster()
    assert announce(cluster, settings).verdict == "refused"
    assert "candidates" not in cluster.cores["n1"].kernel.status()
