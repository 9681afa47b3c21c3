"""P1 and P6 during a slow restore: deletes stay deleted and no other record is lost.

Restored records carry dots of the old cluster's actors. If those dots became stable as soon as the
owners agreed, records restored later would be dropped as stale.
"""

import pytest
from clusters.disk_cluster import CART, CLIENT, DiskCluster, done
from clusters.gc_cluster import DAY_MS, HOUR_MS, KEYS, NODES, new_cluster, raw, removed

from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    END_RESTORE,
    PUT_RESTORED,
    BeginRestore,
    EndRestore,
    PutRestored,
    Restored,
)

DELETED, KEPT = KEYS[:6], KEYS[6:]


def restore(cluster: DiskCluster, old: DiskCluster, keys: list[bytes]) -> None:
    """Copy records from `old` to every node; each owns all partitions."""
    places = [cluster.place(key)[1] for key in keys]
    items = tuple(
        (place, raw(old, "n1", key) or b"") for place, key in zip(places, keys, strict=True)
    )
    send_to_all(cluster, PutRestored(PUT_RESTORED, 5, 1, items))


def send_to_all(cluster: DiskCluster, message: BeginRestore | PutRestored | EndRestore) -> None:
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
    send_to_all(new, BeginRestore(BEGIN_RESTORE, 4, b"snapshot", ()))
    restore(new, old, DELETED)
    new.pass_ms(DAY_MS)
    for node in NODES:  # The restore is still in progress after a restart.
        new.crash(node)
        new.start(node)
    new.pass_ms(DAY_MS)
    assert not any(removed(new, key) for key in DELETED)
    restore(new, old, KEPT)
    send_to_all(new, EndRestore(END_RESTORE, 6))
    new.pass_ms(4 * HOUR_MS)
    assert all(removed(new, key) for key in DELETED)
    assert all(new.values(node, key) == [b"value"] for key in KEPT for node in NODES)


def test_outcome_from_before_the_restore_is_unknown() -> None:
    """The write's tombstone may have been collected before the snapshot."""
    old = new_cluster()
    before = old.operation()
    new = new_cluster(later_ms=int(DAY_MS))
    send_to_all(new, BeginRestore(BEGIN_RESTORE, 4, b"snapshot", ()))
    send_to_all(new, EndRestore(END_RESTORE, 6))
    for node in NODES:
        new.crash(node)
        new.start(node)
    assert [new.outcome(node, b"k", before) for node in NODES] == ["unknown"] * 3
    assert [new.outcome(node, b"k", new.operation()) for node in NODES] == ["not applied"] * 3


def test_write_after_a_restore_uses_a_new_actor() -> None:
    old = new_cluster()
    done(old.put("n1", b"k", b"old"))
    new = new_cluster(later_ms=1)
    send_to_all(new, BeginRestore(BEGIN_RESTORE, 4, b"snapshot", ()))
    restore(new, old, [b"k"])
    send_to_all(new, EndRestore(END_RESTORE, 6))
    done(new.put("n1", b"k", b"beside"))
    assert new.values("n2", b"k") == [b"beside", b"old"]
    (actor,) = (
        new.record("n1", b"k", CART).history.vector.keys() - old.record("n1", b"k").history.vector
    )
    assert actor == new.kernel("n1").status()["actor"]
    done(new.put("n1", b"k", b"both", new.get("n3", b"k").context))
    assert new.values("n2", b"k") == [b"both"]
