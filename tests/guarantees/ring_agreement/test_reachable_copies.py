"""No command discards a reachable copy, and a change keeps what it has copied."""

from dataclasses import replace

import pytest
from clusters import membership_cluster
from clusters.membership_cluster import KEYS, MembershipCluster, address_of

from dynamo.config import builtin
from dynamo.membership.reconfiguration.newcomers import ABSENT_MS
from dynamo.membership.topology import FORCED_STEP
from dynamo.messages.kv import FAILED, ReplicaPage
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import register_key
from dynamo.repair.handoff import differences

pytestmark = pytest.mark.slow


class SlowCluster(MembershipCluster):
    """Three members with items of both kinds. The pages for a `stalled` node are lost."""

    def __init__(self, *stalled):
        self.stalled, self.rows = {*stalled}, 0
        super().__init__(3, 8, sloppy=False)
        self.written = {}
        self.write(KEYS)

    def receive(self, envelope):
        if type(envelope.message) is ReplicaPage:
            self.rows += len(envelope.message.items)
            if envelope.to in self.stalled:
                return False
        return super().receive(envelope)

    def write(self, keys):
        ledger = self.config.table("ledger")
        for key in keys:
            self.put_ok("n1", key, b"v")
            operation = self.put_message(key, b"v").operation
            put = StrongPut(
                STRONG_PUT, self.next_id(), 0, 0, ledger.id, key, b"", -1, b"v", operation
            )
            assert self.ask("n1", put).kind != FAILED
            partition, item = self.place(key, ledger.id)
            self.written |= {self.place(key)[1]: self.place(key)[0], register_key(item): partition}

    def grow(self, size, started, weightless=()):
        for name in started:
            self.add(name)
        names = [f"n{number}" for number in range(1, size + 1)]
        nodes = [(at, "", "", float(at not in weightless), *address_of(at)) for at in names]
        assert self.admin("n1", "members", (*nodes,), ()).verdict == "won"
        self.pass_ms(1000, 100)

    @property
    def topology(self):
        return self.cores["n1"].topology

    def count_copied(self, name):
        return self.cores[name].kernel.status()["transfers"]["copied"]

    def finish(self):
        """Return the members, once every write is on a quorum of their stores."""
        self.stalled.clear()
        for _ in range(200):
            self.pass_ms(250 * self.topology.is_joint, 250)
        assert not self.topology.is_joint
        for key, partition in self.written.items():
            owners = self.topology.ring.preference_list(partition, 3)
            assert sum(bool(self.stores[at].get(key)) for at in owners) >= 2
        return self.topology.members


@pytest.mark.parametrize("named", [("n6",), ()])
def test_forcing_a_dead_newcomer_lets_the_others_join(named):
    cluster = SlowCluster()
    cluster.grow(6, ["n4", "n5"])
    schema = cluster.topology.schema
    assert cluster.admin("n1", "force", *named).verdict == "won"
    assert cluster.finish() == ("n1", "n2", "n3", "n4", "n5")
    assert (cluster.topology.schema, cluster.topology.given_up) == (schema, ())
    assert cluster.topology.epoch < FORCED_STEP


def test_forcing_the_only_newcomer_cancels_its_join():
    cluster = SlowCluster()
    cluster.grow(4, [])
    assert cluster.admin("n1", "force", "n4").verdict == "won"
    assert cluster.topology.ring.owners == cluster.ring.owners
    assert cluster.finish() == ("n1", "n2", "n3")


def test_forcing_a_dead_successor_keeps_the_healthy_node():
    cluster = MembershipCluster(5, 8)
    cluster.admin("n1", "replace", "n5", "n6", "", "", 1.0, *address_of("n6"))
    assert cluster.admin("n1", "force", "n6").verdict == "won"
    assert cluster.cores["n1"].topology.rings.both == (cluster.ring.at(3),)


def test_a_slow_change_is_not_cut_short():
    cluster = SlowCluster("n4", "n5", "n6")
    cluster.grow(6, ["n4", "n5", "n6"])
    response = cluster.admin("n1", "force")
    assert (response.verdict, "would discard" in response.text) == ("refused", True)


def test_newcomers_keep_what_only_they_and_the_lost_members_had():
    cluster = SlowCluster("n6")
    cluster.grow(6, ["n4", "n5", "n6"])
    cluster.stop("n2"), cluster.stop("n3"), cluster.stop("n6")
    assert cluster.admin("n1", "force", "n2", "n3").verdict == "won"
    assert cluster.admin("n1", "cancel").verdict == "refused"
    before = cluster.topology.target
    for dead, name in ("n6", "n7"), ("n2", "n8"), ("n3", "n9"):
        cluster.add(name)
        response = cluster.admin("n1", "replace", dead, name, "", "", 1.0, *address_of(name))
        assert response.verdict == "won", response
    for name in "n4", "n5":
        assert {*before.primaries_of(name, 3)} <= {*cluster.topology.target.primaries_of(name, 3)}
    assert len(cluster.finish()) == 6


@pytest.fixture
def single_copies(monkeypatch):
    config = replace(builtin(3), tables=(replace(builtin(3).tables[0], n=1, r=1, w=1),))
    monkeypatch.setattr(membership_cluster, "builtin", lambda _: config)


@pytest.mark.parametrize("was_present", [False, True])
def test_a_cancel_waits_only_for_an_owner_that_took_part(single_copies, was_present):
    cluster = MembershipCluster(3, 8)
    cluster.add("n4")
    if not was_present:
        cluster.stop("n3")
    assert cluster.admin("n1", "replace", "n3", "n4", "", "", 1.0, *address_of("n4")).epoch == 2
    cluster.stop("n3")
    cluster.stop("n1"), cluster.start("n1"), cluster.settle()
    assert cluster.admin("n1", "cancel").verdict == ("refused" if was_present else "won")


def test_an_owner_that_has_lost_its_disk_is_no_holder():
    cluster = SlowCluster("n6")
    cluster.grow(6, ["n4", "n5", "n6"])
    for name in "n2", "n3":
        cluster.lose_disk(name)
        cluster.pass_ms(500, 100)
    assert "would discard" in cluster.admin("n1", "cancel").text


def test_a_change_does_not_end_while_the_only_new_owner_is_down(single_copies):
    cluster = MembershipCluster(3, 8)
    cluster.add("n4"), cluster.join("n1", "n4")
    while (change := cluster.cores["n1"].kernel.status()["change"])["waiting"]:
        cluster.pass_ms(50)
    cluster.stop("n4")
    cluster.pass_ms(1000)
    change = cluster.cores["n1"].kernel.status()["change"]
    assert change["ready"] == change["partitions"]
    assert "replace n4 NEW" in change["blockers"][0]


def test_a_change_finishes_without_a_newcomer_that_will_own_nothing():
    cluster = SlowCluster()
    cluster.grow(6, ["n4", "n5"], weightless=["n6"])
    assert len(cluster.finish()) == 6
    cluster.add("n6")
    cluster.pass_ms(500)
    assert cluster.cores["n6"].reconfiguration.is_voter


def test_one_absent_newcomer_of_three_does_not_stop_the_others():
    cluster = SlowCluster("n6")
    cluster.grow(6, ["n4", "n5", "n6"])
    epoch = cluster.topology.epoch
    cluster.stop("n6")
    cluster.pass_ms(2 * ABSENT_MS, 1000)
    assert cluster.topology.epoch == epoch
    assert "replace n6 NEW" in cluster.cores["n1"].kernel.status()["change"]["blockers"][0]


@pytest.mark.parametrize("limit", [None, "KEYS_MAX", "ROWS_MAX"])
def test_after_a_pending_epoch_only_the_missed_writes_are_copied(monkeypatch, limit):
    if limit:
        monkeypatch.setattr(differences, limit, 2)
    cluster = SlowCluster("n6")
    cluster.grow(6, ["n4", "n5", "n6"])
    copied, rows = cluster.count_copied("n4"), cluster.rows
    assert copied
    cluster.stop("n4"), cluster.stop("n5")
    cluster.pass_ms(ABSENT_MS + 2000, 1000)
    assert cluster.topology.is_pending
    cluster.stop("n6")
    cluster.write([b"missed-%d" % number for number in range(40 if limit else 4)])
    for _ in range(2):
        cluster.stop("n4"), cluster.start("n4")
        cluster.pass_ms(500)
        assert cluster.count_copied("n4") == copied
    cluster.start("n5"), cluster.start("n6")
    cluster.rows, cluster.stalled = 0, set()
    cluster.finish()
    for key, partition in cluster.written.items():
        assert all(cluster.stores[at].get(key) for at in cluster.topology.owners(partition, 3)[0])
    # Only n6 copies whole partitions, which is a third of what all three would.
    assert limit or cluster.rows < 0.7 * rows
