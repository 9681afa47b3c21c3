"""P3 and P5 where N was raised in an epoch that a node has skipped: what counts there?"""

from brain_cluster import KEYS, N1, N4, N5, BrainCluster

WIDER = ("alter table", "cart", {"n": 5, "r": 4, "w": 2})


def written() -> BrainCluster:
    cluster = BrainCluster(5, 32, sloppy=False, exchange_interval_ms=200)
    for key in KEYS:
        cluster.written(N1, key, b"old")
    return cluster


def test_two_who_missed_the_end_of_a_change_do_not_wait_for_each_other() -> None:
    """Simulator, seed 4322: both rebuilt what the larger N gave them, each from the other."""
    cluster = written()
    assert cluster.order(N1, "weight", N1, 2.0) is not None
    cluster.hold(N1)  # who would end the change
    cluster.pass_ms(500)
    cluster.release(N1)
    while cluster.cores[N1].reconfiguration.lacking():
        cluster.pass_ms(10)
    cluster.part(N4, N5)
    cluster.pass_ms(500)
    assert cluster.order(N1, *WIDER) is not None
    assert [*cluster.epochs().values()] == [4, 4, 4, 2, 2]
    cluster.part()
    cluster.pass_ms(8000, 100)
    assert [core.kernel.missing_partitions() for core in cluster.cores.values()] == [0] * 5
    assert all(cluster.read(N5, key) == (b"old",) for key in KEYS)


def test_after_a_lost_disk_nothing_counts_that_a_larger_n_had_brought() -> None:
    """It begins with the N of its cluster.yml, and no more than R are asked by now."""
    cluster = written()
    assert cluster.order(N1, "drop table", "ledger") is not None  # for strong ones all is copied
    assert cluster.order(N1, *WIDER) is not None
    cluster.pass_ms(8000, 20)
    assert not cluster.cores[N1].config.tables[0].extra
    cluster.stop(N4)  # one of the four sources that it needs
    cluster.lose_disk(N5)
    cluster.pass_ms(500)
    assert cluster.cores[N5].config.tables[0].n == 5
    assert cluster.cores[N5].kernel.missing_partitions() == 32
