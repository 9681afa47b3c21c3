"""P6 and P1 where a snapshot is restored slowly: what is deleted stays so, and nothing else goes.

The records have the dots of the old cluster's writers, who write no more: as soon as all owners
agreed on a partition, every such dot would count as known, and what came later as stale.
"""

from kernel_cluster import CART, CLIENT, KernelCluster, done
from test_p6_deletes import DAY_MS, HOUR_MS, KEYS, NODES, long_slices, new_cluster, raw, removed

from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    END_RESTORE,
    PUT_RESTORED,
    BeginRestore,
    EndRestore,
    PutRestored,
    Restored,
)

__all__ = ["long_slices"]

DELETED, KEPT = KEYS[:6], KEYS[6:]


def restore(cluster: KernelCluster, old: KernelCluster, keys: list[bytes]) -> None:
    """To all owners, who have all partitions here."""
    places = [cluster.place(key)[1] for key in keys]
    items = tuple(
        (place, raw(old, "n1", key) or b"") for place, key in zip(places, keys, strict=True)
    )
    say(cluster, PutRestored(PUT_RESTORED, 5, 1, items))


def say(cluster: KernelCluster, message: BeginRestore | PutRestored | EndRestore) -> None:
    for node in NODES:
        cluster.answers.clear()
        cluster.hear(node, message, CLIENT)
        cluster.settle()
        assert isinstance(cluster.answers[message.id], Restored), cluster.answers


def test_a_restore_that_takes_days_loses_nothing() -> None:
    old = new_cluster()
    for key in KEYS:
        context = done(old.put("n1", key, b"value"))
        if key in DELETED:
            done(old.put("n2", key, None, context))
    new = new_cluster(later_ms=9 * int(DAY_MS))
    say(new, BeginRestore(BEGIN_RESTORE, 4, b"snapshot", ()))
    restore(new, old, DELETED)
    new.pass_ms(DAY_MS)
    for node in NODES:  # who starts again knows that it is not over
        new.crash(node)
        new.start(node)
    new.pass_ms(DAY_MS)
    assert not any(removed(new, key) for key in DELETED)
    restore(new, old, KEPT)
    say(new, EndRestore(END_RESTORE, 6))
    new.pass_ms(4 * HOUR_MS)
    assert all(removed(new, key) for key in DELETED)
    assert all(new.values(node, key) == [b"value"] for key in KEPT for node in NODES)


def test_of_what_is_in_no_snapshot_nobody_can_tell_what_became() -> None:
    """Its tombstone may have been removed before: a denial would be false."""
    old = new_cluster()
    before = old.operation()
    new = new_cluster(later_ms=int(DAY_MS))
    say(new, BeginRestore(BEGIN_RESTORE, 4, b"snapshot", ()))
    say(new, EndRestore(END_RESTORE, 6))
    for node in NODES:
        new.crash(node)
        new.start(node)
    assert [new.outcome(node, b"k", before) for node in NODES] == ["unknown"] * 3
    assert [new.outcome(node, b"k", new.operation()) for node in NODES] == ["not applied"] * 3


def test_a_restored_items_next_write_has_a_dot_of_its_own() -> None:
    old = new_cluster()
    done(old.put("n1", b"k", b"old"))
    new = new_cluster(later_ms=1)
    say(new, BeginRestore(BEGIN_RESTORE, 4, b"snapshot", ()))
    restore(new, old, [b"k"])
    say(new, EndRestore(END_RESTORE, 6))
    done(new.put("n1", b"k", b"beside"))
    assert new.values("n2", b"k") == [b"beside", b"old"]
    (mine,) = (
        new.record("n1", b"k", CART).history.vector.keys() - old.record("n1", b"k").history.vector
    )
    assert mine == new.kernel("n1").status()["actor"]
    done(new.put("n1", b"k", b"both", new.get("n3", b"k").context))
    assert new.values("n2", b"k") == [b"both"]
