"""A retry through another coordinator gives a write a second dot; all its dots are one event."""

from clusters.disk_cluster import SESSION, DiskCluster, done

KEY = b"cart of alice"


def test_blind_put_context_covers_no_dot_of_an_unseen_sibling() -> None:
    """n1 holds a sibling under two dots, n3 under one. Covering either could delete it on n3."""
    cluster = DiskCluster()
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    operation = cluster.operation()
    cluster.begin_put("n1", KEY, b"sibling", None, operation, settle=True)
    done(cluster.put("n2", KEY, b"sibling", None, operation))
    cluster.held.discard(("n1", "n2"))
    blind = done(cluster.put("n1", KEY, b"blind"))
    cluster.begin_put("n3", KEY, b"its second", blind, settle=True)
    cluster.release()
    cluster.pass_ms(500)
    assert cluster.values("n3", KEY, r=3) == [b"its second", b"sibling"]


def test_context_supersedes_a_retry_after_the_first_dot_is_lost() -> None:
    """The first attempt is read at n3 and then lost with n3's disk."""
    cluster = DiskCluster()
    cluster.hold("n3", "n1")
    cluster.hold("n3", "n2")
    operation = cluster.operation()
    cluster.begin_put("n3", KEY, b"read and replaced", None, operation, settle=True)
    seen = cluster.get("n3", KEY, r=1).context
    cluster.lose_disk("n3")
    done(cluster.put("n2", KEY, b"read and replaced", None, operation))
    done(cluster.put("n1", KEY, b"newer", seen))
    cluster.release()
    cluster.start("n3")
    cluster.pass_ms(2000)
    assert cluster.values("n2", KEY, r=3) == [b"newer"]


def test_lww_retry_and_competing_write_do_not_erase_each_other() -> None:
    """With a new stamp the retry would beat the competing write, which beats the first attempt."""
    cluster = DiskCluster()
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    operation = cluster.operation()
    cluster.begin_put("n1", KEY, b"early", None, operation, table=SESSION, settle=True)
    done(cluster.put("n3", KEY, b"rival", table=SESSION))
    done(cluster.put("n2", KEY, b"early", None, operation, table=SESSION))
    cluster.release()
    cluster.pass_ms(500)
    for reader in ("n1", "n2", "n3"):
        assert cluster.values(reader, KEY, table=SESSION) == [b"rival"]
