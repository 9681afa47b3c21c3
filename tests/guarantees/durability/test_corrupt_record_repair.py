"""P1: a corrupt record counts as a lost disk for that item; W-1 of them are tolerated.

The replica counts again only after a repair from N-W+1 other owners. Fewer might all lack a write
that it acknowledged.
"""

import pytest
from clusters.disk_cluster import DiskCluster, done

from dynamo.errors import CorruptData
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import register_key
from dynamo.model.types import NodeId, TableId
from dynamo.records.record import operation_id
from dynamo.repair.anti_entropy import sweep
from dynamo.strong.register import ANY_VERSION
from dynamo.strong.stored import read_register

KEY = b"alice"


def cluster_with_corrupt_copy() -> DiskCluster:
    """n1 and n2 acknowledged `acknowledged`; n3 has only `old`; n1's copy is damaged."""
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"old"))
    cluster.hold("n1", "n3")
    cluster.hold("n2", "n3")
    done(cluster.put("n1", KEY, b"acknowledged"))
    cluster.stop("n1")  # A clean stop checkpoints, leaving the only copy in the table.
    table = cluster.machines["n1"].table
    key = cluster.place(KEY)[1]
    table.values[key] = table.values[key][:-1] + b"?"
    cluster.start("n1")
    return cluster


@pytest.mark.slow
def test_corrupt_record_is_not_repaired_from_a_single_owner() -> None:
    """After a repair from n3 alone, a quorum of n1 and n3 would miss `acknowledged`."""
    cluster = cluster_with_corrupt_copy()
    cluster.hold("n3", "n2")
    cluster.begin_put("n3", KEY, b"third", settle=True)
    cluster.pass_ms(2000)  # n1 reaches only n2.
    with pytest.raises(CorruptData):
        cluster.record("n1", KEY)
    cluster.release()
    cluster.pass_ms(2000)
    expected = [b"acknowledged", b"old", b"third"]
    assert sorted(v.payload or b"" for v in cluster.record("n1", KEY).values) == expected
    assert cluster.values("n2", KEY, r=3) == expected


@pytest.mark.parametrize("clean", [True, False])
def test_corruption_is_remembered_across_restarts(clean: bool) -> None:
    cluster = cluster_with_corrupt_copy()
    cluster.hold("n3", "n2")
    cluster.begin_put("n3", KEY, b"third", settle=True)
    (cluster.stop if clean else cluster.crash)("n1")
    cluster.start("n1")
    cluster.begin_put("n3", KEY, b"fourth", settle=True)
    with pytest.raises(CorruptData):
        cluster.record("n1", KEY)
    cluster.release()
    cluster.pass_ms(2000)
    assert cluster.values("n2", KEY, r=3) == [b"acknowledged", b"fourth", b"old", b"third"]


def test_only_intact_owners_coordinate_writes() -> None:
    cluster = cluster_with_corrupt_copy()
    assert type(cluster.put("n1", KEY, b"new")).__name__ == "Failed"
    cluster.release()
    done(cluster.put("n2", KEY, b"new"))
    assert b"acknowledged" in cluster.values("n2", KEY)


def checkpointed(keys: list[bytes]) -> DiskCluster:
    """Return a cluster in which n2 has checkpointed the keys and built its Merkle trees."""
    cluster = DiskCluster()
    for key in keys:
        done(cluster.put("n1", key, b"value"))
    engine = cluster.machines[NodeId("n2")].engine
    assert engine is not None
    checkpoint = engine.begin_checkpoint()
    assert checkpoint is not None
    for step in checkpoint.slices():
        step()
    engine.checkpointed(checkpoint)
    cluster.pass_ms(3000)
    return cluster


def damage(cluster: DiskCluster, keys: list[bytes]) -> None:
    values = cluster.machines[NodeId("n2")].table.values
    for key in keys:
        place = cluster.place(key)[1]
        values[place] = values[place][:-1] + b"?"


KEYS = [b"key-%d" % number for number in range(40)]


@pytest.mark.slow
def test_background_sweep_repairs_unread_corruption() -> None:
    cluster = checkpointed(KEYS)
    damage(cluster, KEYS[:5])
    cluster.pass_ms(1.5 * cluster.config.timing.exchange_interval_ms)
    engine = cluster.machines[NodeId("n2")].engine
    assert engine is not None
    assert not engine.damaged_keys
    for key in KEYS:
        assert cluster.record("n2", key) == cluster.record("n1", key)
    cluster.kernel("n2").validate_store()


@pytest.mark.slow
def test_concurrent_corruption_repairs_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweep, "DAMAGED_AT_ONCE_MAX", 3)
    cluster = checkpointed(KEYS)
    damage(cluster, KEYS[:5])
    engine = cluster.machines[NodeId("n2")].engine
    assert engine is not None
    counts = []
    for _ in range(300):
        cluster.pass_ms(100)
        if not counts or counts[-1] != len(engine.damaged_keys):
            counts.append(len(engine.damaged_keys))
    assert counts == [0, 2, 0], "five are found, three repaired at once, two after the next slice"


@pytest.mark.slow
def test_a_strong_item_survives_rot_on_each_replica_in_turn() -> None:
    cluster, ledger = DiskCluster(), TableId(8)
    change = (ANY_VERSION, b"value", operation_id(1 << 40, 1, 1), False)
    put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, ledger, KEY, b"", *change)
    assert cluster.ask("n1", put).version == 1
    key = register_key(cluster.place(KEY, ledger)[1])
    for name, machine in cluster.machines.items():
        cluster.stop(name)
        machine.table.values[key] = machine.table.values[key][:-1] + b"?"
        cluster.start(name)
        cluster.pass_ms(1.5 * cluster.config.timing.exchange_interval_ms)
        assert read_register(machine.engine.get(key)).payload == b"value"
