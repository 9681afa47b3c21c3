"""P5: a source that omits a corrupt record is never counted as a complete copy.

See design/repair.md#rebuilds.
"""

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, MembershipCluster, address_of

from dynamo.errors import CorruptData
from dynamo.model.types import ItemKey
from dynamo.storage.memory.engine import MemoryEngine


class CorruptibleEngine(MemoryEngine):
    """Treats `damaged_keys` as the durable engine treats records with a wrong checksum."""

    def get(self, key: ItemKey) -> bytes | None:
        if key in self.damaged_keys:
            raise CorruptData("wrong checksum")
        return super().get(key)

    def put(self, key: ItemKey, record: bytes, token: object) -> None:
        self.damaged_keys.pop(key, None)
        super().put(key, record, token)

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        rows = super().scan(after, until, limit, reverse=reverse)
        return [row for row in rows if row[0] not in self.damaged_keys]


@pytest.fixture(autouse=True)
def corruptible_stores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("clusters.membership_cluster.MemoryEngine", CorruptibleEngine)


def corrupt(cluster: MembershipCluster, keys: list[bytes]) -> list[ItemKey]:
    items = [cluster.place(key)[1] for key in keys]
    cluster.stores[N1].damaged_keys.update(dict.fromkeys(items))
    return items


def join_without_the_intact_copy(*change: str) -> MembershipCluster:
    """n1 and n2 acknowledged the writes; n4 joins while n1's copies are corrupt and n2 is down."""
    cluster = MembershipCluster(sloppy=False)
    cluster.stop(N3)
    for key in KEYS[:8]:
        cluster.put_ok(N1, key, b"acknowledged")
    cluster.stop(N2)
    corrupt(cluster, KEYS[:8])
    cluster.start(N3)
    cluster.add(N4)
    cluster.settle()
    cluster.admin(N3, *change, N4, "", "", 1.0, *address_of(N4))
    cluster.pass_ms(30_000, step_ms=250)
    return cluster


@pytest.mark.slow
def test_a_transfer_waits_for_the_only_intact_copy() -> None:
    cluster = join_without_the_intact_copy("join")
    assert cluster.cores[N4].topology.is_joint
    assert len(cluster.stores[N1].damaged_keys) == 8, "n3 and n4 have nothing to repair them with"
    assert any("n1: corrupt" in why for why in cluster.cores[N4].reconfiguration.lacking().values())
    cluster.start(N2)
    cluster.pass_ms(8000, step_ms=100)
    assert not cluster.cores[N4].topology.is_joint
    for key in KEYS[:8]:
        assert cluster.read(N4, key) == (b"acknowledged",)


@pytest.mark.slow
def test_an_operator_can_give_up_the_unreachable_source() -> None:
    cluster = join_without_the_intact_copy("replace", N2)
    assert cluster.cores[N4].topology.is_joint
    cluster.admin(N3, "force", N2)
    cluster.pass_ms(15_000, step_ms=100)
    assert N2 not in cluster.cores[N3].topology.members
    assert not any(core.kernel.missing() for core in cluster.cores.values())


@pytest.mark.slow
def test_a_rebuild_ends_when_every_source_was_read() -> None:
    """The repair on n1 needs n3, and n3's rebuild needs n1: neither may wait for the other."""
    cluster = MembershipCluster()
    cluster.put_ok(N1, b"key", b"value")
    (item,) = corrupt(cluster, [b"key"])
    cluster.lose_disk(N3)
    cluster.pass_ms(30_000, step_ms=250)
    assert not cluster.cores[N3].kernel.missing()
    assert cluster.stores[N1].get(item)
    assert cluster.read(N3, b"key") == (b"value",)
