"""A coordinator that lost its own write must not supersede it (basho/riak_kv#679).

n1 replicates a write to n2 and n3 and crashes before its own sync. After the restart, its next dot
for that key must not cover the lost one.
"""

import pytest
from clusters.disk_cluster import DiskCluster, done

from dynamo.messages.kv import PutResponse

KEY = b"cart of alice"


def replicate_and_crash(cluster: DiskCluster, value: bytes | None, *, lose_disk: bool) -> None:
    """Make a write durable on n2 and n3 only, then restart its coordinator n1."""
    context = cluster.get("n1", KEY).context if value is None else None
    cluster.machines["n1"].disk_stopped = True
    id = cluster.begin_put("n1", KEY, value, context, settle=True)
    assert isinstance(cluster.answers[id], PutResponse), "n2 and n3 form a quorum"
    if lose_disk:
        cluster.lose_disk("n1")
    else:
        cluster.crash("n1")
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    cluster.start("n1")
    cluster.show_alive("n2", "n1")  # Peer contact rules out a disk rollback and enables writes.


@pytest.mark.parametrize("lose_disk", [False, True], ids=["crash", "lost disk"])
def test_next_write_does_not_supersede_the_lost_one(lose_disk: bool) -> None:
    cluster = DiskCluster()
    done(cluster.put("n2", KEY, b"old"))
    replicate_and_crash(cluster, b"forgotten", lose_disk=lose_disk)
    cluster.begin_put("n1", KEY, b"next", settle=True)
    cluster.release()
    cluster.pass_ms(2000)
    assert cluster.values("n1", KEY, r=3) == [b"forgotten", b"next", b"old"]
    for reader in ("n1", "n2", "n3"):
        assert b"forgotten" in cluster.values(reader, KEY), "a read at the default R sees it"


@pytest.mark.parametrize("lose_disk", [False, True], ids=["crash", "lost disk"])
def test_next_write_does_not_undo_a_lost_delete(lose_disk: bool) -> None:
    cluster = DiskCluster()
    done(cluster.put("n2", KEY, b"old"))
    replicate_and_crash(cluster, None, lose_disk=lose_disk)
    cluster.begin_put("n1", KEY, b"next", settle=True)
    cluster.release()
    cluster.pass_ms(2000)
    assert cluster.values("n2", KEY, r=3) == [b"next"]


@pytest.mark.parametrize("lose_disk", [False, True], ids=["crash", "lost disk"])
def test_lost_write_to_a_deleted_key_survives(lose_disk: bool) -> None:
    """Only the tombstone's history is left to prevent the reuse of a dot."""
    cluster = DiskCluster()
    context = done(cluster.put("n1", KEY, b"old"))
    done(cluster.put("n1", KEY, None, context))
    replicate_and_crash(cluster, b"forgotten", lose_disk=lose_disk)
    cluster.begin_put("n1", KEY, b"next", settle=True)
    cluster.release()
    cluster.pass_ms(2000)
    assert cluster.values("n3", KEY, r=3) == [b"forgotten", b"next"]


def test_crashes_of_all_coordinators_in_turn_lose_nothing() -> None:
    cluster = DiskCluster()
    expected = set()
    for round_ in range(6):
        name = f"n{round_ % 3 + 1}"
        cluster.machines[name].disk_stopped = True
        done(cluster.put(name, KEY, b"forgotten %d" % round_))
        cluster.crash(name)
        cluster.start(name)
        done(cluster.put(name, KEY, b"next %d" % round_))
        expected |= {b"forgotten %d" % round_, b"next %d" % round_}
    assert cluster.values("n1", KEY, r=3) == sorted(expected)
