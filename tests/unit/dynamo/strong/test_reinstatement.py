"""A recovered register returns through a round, unless its item has been written since."""

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster
from clusters.strong_registers import KEY, LEDGER, STAMP, item, put

from dynamo.errors import Code
from dynamo.messages.events import Reinstate
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.records.record import RetryWindow, operation_id
from dynamo.records.restamping import restamp
from dynamo.strong.gc.floors import Floor
from dynamo.strong.register import (
    ANY_VERSION,
    EMPTY,
    Register,
    RegisterChange,
    Verdict,
    decide,
    encode_register,
)
from dynamo.strong.reinstatement import reinstate
from dynamo.strong.slots import Slots

OLD = Register(57, b"old", outcomes=((operation_id(STAMP, 1, 1), 57),))


def get(cluster):
    response = cluster.ask(N2, StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, KEY, b""))
    return response.version, response.payload


def recover(cluster, old=OLD, newest_stamp=STAMP, replaces_tombstone=False):
    id, fields = cluster.next_id(), (encode_register(old), newest_stamp, replaces_tombstone)
    cluster.feed(N3, Reinstate(7, id, item(cluster, KEY), *fields))
    cluster.settle()
    cluster.pass_ms(100)
    return cluster.answers[id]


@pytest.mark.parametrize("retried", [False, True])
def test_an_item_returns_after_the_other_owners_have_decided_that_it_is_absent(retried):
    cluster = MembershipCluster()
    cluster.stop(N3)
    assert put(cluster, b"new", 99, retried).verdict == Verdict.CONFLICT
    cluster.start(N3)
    cluster.settle()
    assert recover(cluster).verdict == Verdict.APPLIED
    cluster.stop(N3)
    assert get(cluster) == (57, b"old")
    assert put(cluster, b"new", 57).version == 58


@pytest.mark.parametrize("later", [(1, b"new"), (0, None)], ids=["put", "delete"])
def test_a_later_write_stands(later):
    cluster = MembershipCluster()
    put(cluster, later[1])
    assert recover(cluster).verdict == Verdict.CONFLICT
    assert get(cluster) == later
    recover(cluster, replaces_tombstone=True)
    assert get(cluster) == (later if later[1] else (57, b"old"))


def test_a_delete_stands_after_a_refusal_has_replaced_its_receipt():
    cluster = MembershipCluster()
    delete = ANY_VERSION, None, Slots().take(operation_id(STAMP, 1, 2)), False
    refused = 57, b"new", restamp(delete[2], STAMP + 1), True
    for change, verdict in (delete, Verdict.APPLIED), (refused, Verdict.CONFLICT):
        write = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, KEY, b"", *change)
        assert cluster.ask(N1, write).verdict == verdict
    assert recover(cluster).verdict == Verdict.CONFLICT
    assert get(cluster) == (0, None)


@pytest.mark.parametrize("replaces_tombstone", [False, True])
def test_a_repetition_neither_undoes_nor_doubts_a_delete(replaces_tombstone):
    cluster = MembershipCluster()
    recover(cluster)
    put(cluster, None)
    verdict = recover(cluster, replaces_tombstone=replaces_tombstone).verdict
    assert (get(cluster), verdict) == ((0, None), Verdict.APPLIED)


def test_a_repetition_does_not_undo_a_delete_in_the_slot_of_the_last_put():
    def write(register, stamp, payload):
        operation = restamp(Slots().take(operation_id(0, 1, 1)), stamp)
        change = RegisterChange(operation, ANY_VERSION, payload)
        return decide(register, change, RetryWindow(64, 10_000))[0]._replace(steps=None)

    recovery = Reinstate(7, 1, b"", encode_register(write(EMPTY, STAMP, b"old")), None, True)
    deleted = write(reinstate(EMPTY, recovery)[0], STAMP + 1, None)
    after, outcome = reinstate(deleted, recovery)
    assert (after, outcome.verdict) == (deleted, Verdict.APPLIED)


def test_a_deleted_item_keeps_its_version():
    cluster = MembershipCluster()
    recover(cluster, OLD._replace(payload=None))
    assert get(cluster) == (0, None)
    assert put(cluster, b"new").version == 58


def test_an_item_needs_consent_once_a_later_tombstone_was_collected():
    cluster = MembershipCluster()
    for node in (N1, N2):
        floors = cluster.cores[node].kernel.components._acceptors.floors
        floors.raise_to({LEDGER: Floor(changes=80, stamp=STAMP + 1)})
    assert recover(cluster).code == Code.WRITE_TOO_OLD
    assert get(cluster) == (0, None)
    recover(cluster, newest_stamp=None)
    assert get(cluster) == (81, b"old")


def test_an_undecided_delete_is_decided_first():
    deleted = Register(2, None, outcomes=((operation_id(STAMP + 1, 1, 2), 2),), steps=(b"new",))
    after, outcome = reinstate(deleted, Reinstate(7, 1, b"", encode_register(OLD), None, True))
    assert (after, outcome.verdict, outcome.final) == (deleted, Verdict.CONFLICT, False)
