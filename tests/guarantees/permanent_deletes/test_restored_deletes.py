"""P1 and P6 during a slow restore: deletes stay deleted and no other record is lost.

Restored records carry dots of the old cluster's actors. If those dots became stable as soon as the
owners agreed, records restored later would be dropped as stale.
"""

import pytest
from clusters.disk_cluster import CLIENT, DiskCluster, done
from clusters.gc_cluster import DAY_MS, HOUR_MS, KEYS, NODES, new_cluster, raw, removed

from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    PUT_RESTORED,
    BeginRestore,
    PutRestored,
    Restored,
)
from dynamo.model.types import TableId

DELETED, KEPT = KEYS[:6], KEYS[6:]


def decide(cluster: DiskCluster, action: str, *fields: object) -> None:
    request = AdminRequest(ADMIN_REQUEST, cluster.next_id(), action, read_epoch(cluster), fields)
    assert cluster.ask("n1", request).verdict == "won"


def read_epoch(cluster: DiskCluster) -> int:
    return cluster.cores["n1"].topology.epoch


def begin_restore(cluster: DiskCluster) -> TableId:
    """Return the id of the restored table."""
    decide(cluster, "begin restore", "closing", "sha", 1)
    decide(
        cluster,
        "load restore",
        "token",
        "sha",
        1,
        1000,
        ({"name": "cart", "n": 3, "r": 2, "w": 2},),
    )
    send_to_all(cluster, BeginRestore(BEGIN_RESTORE, 4, b"token", ()))
    return cluster.cores["n1"].topology.schema.tables[0].id


def restore(cluster: DiskCluster, table: TableId, old: DiskCluster, keys: list[bytes]) -> None:
    """Copy records from `old` to every node; each owns all partitions."""
    items = tuple((cluster.place(key, table)[1], raw(old, "n1", key) or b"") for key in keys)
    send_to_all(cluster, PutRestored(PUT_RESTORED, 5, read_epoch(cluster), items))


def send_to_all(cluster: DiskCluster, message: BeginRestore | PutRestored) -> None:
    for node in NODES:
        cluster.answers.clear()
        cluster.feed_message(node, message, CLIENT)
        cluster.settle()
        assert isinstance(cluster.answers[message.id], Restored), cluster.answers


@pytest.mark.slow
def test_a_restore_that_takes_days_loses_nothing() -> None:
    old = new_cluster()
    for key in KEYS:
        context = done(old.put("n1", key, b"value"))
        if key in DELETED:
            done(old.put("n2", key, None, context))
    new = new_cluster(later_ms=9 * int(DAY_MS))
    cart = begin_restore(new)
    restore(new, cart, old, DELETED)
    new.pass_ms(DAY_MS)
    for node in NODES:  # The restore is still in progress after a restart.
        new.crash(node)
        new.start(node)
    new.pass_ms(DAY_MS)
    assert not any(removed(new, key, cart) for key in DELETED)
    restore(new, cart, old, KEPT)
    decide(new, "end restore", "token")
    new.pass_ms(4 * HOUR_MS)
    assert all(removed(new, key, cart) for key in DELETED)
    assert all(new.values(node, key, table=cart) == [b"value"] for key in KEPT for node in NODES)


def test_outcome_from_before_the_restore_is_unknown() -> None:
    """The write's tombstone may have been collected before the snapshot."""
    old = new_cluster()
    before = old.operation()
    new = new_cluster(later_ms=int(DAY_MS))
    cart = begin_restore(new)
    decide(new, "end restore", "token")
    for node in NODES:
        new.crash(node)
        new.start(node)
    assert [new.outcome(node, b"k", before, cart) for node in NODES] == ["unknown"] * 3
    assert [new.outcome(node, b"k", new.operation(), cart) for node in NODES] == ["not applied"] * 3


def test_write_after_a_restore_uses_a_new_actor() -> None:
    old = new_cluster()
    done(old.put("n1", b"k", b"old"))
    new = new_cluster(later_ms=1)
    cart = begin_restore(new)
    restore(new, cart, old, [b"k"])
    decide(new, "end restore", "token")
    done(new.put("n1", b"k", b"beside", table=cart))
    assert new.values("n2", b"k", table=cart) == [b"beside", b"old"]
    (actor,) = (
        new.record("n1", b"k", cart).history.vector.keys() - old.record("n1", b"k").history.vector
    )
    assert actor == new.kernel("n1").status()["actor"]
    done(new.put("n1", b"k", b"both", new.get("n3", b"k", table=cart).context, table=cart))
    assert new.values("n2", b"k", table=cart) == [b"both"]
