"""Space used by registers on former owners and by deleted items."""

import pytest
from clusters.membership_cluster import N1, N3, N4, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, item, written

from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.types import NodeId
from dynamo.records.record import operation_id
from dynamo.records.restamping import restamp
from dynamo.strong.register import ANY_VERSION
from dynamo.strong.slots import Slots

DELETES = 100


def holders(cluster: MembershipCluster, key: bytes) -> set[NodeId]:
    place = register_key(item(cluster, key))
    return {name for name, store in cluster.stores.items() if store.get(place) is not None}


def owners(cluster: MembershipCluster, key: bytes) -> set[NodeId]:
    ring = cluster.cores[N1].topology.ring
    return set(ring.preference_list(partition_of_key(item(cluster, key)), 3))


@pytest.mark.compiled
@pytest.mark.slow
def test_former_owner_deletes_registers_after_the_change() -> None:
    cluster = written()
    cluster.add(N4)
    cluster.join(N1, N4)
    while cluster.cores[N1].topology.is_joint:
        for key in KEYS:
            assert holders(cluster, key) >= {N1, N3}, "the owners before still count"
        cluster.pass_ms(10, step_ms=10)
    cluster.pass_ms(3000)
    moved = [key for key in KEYS if N4 in owners(cluster, key)]
    assert moved
    for key in KEYS:
        assert holders(cluster, key) == owners(cluster, key)
        get = StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, key, b"")
        assert cluster.ask(N1, get).version == 1


@pytest.mark.parametrize(("gap_ms", "slots"), [(60_000, DELETES), (1, 8)])
def test_deleted_item_size_is_bounded(gap_ms: int, slots: int) -> None:
    cluster = MembershipCluster()
    for number in range(1, DELETES + 1):
        slot = Slots().take(operation_id(0, 1, number % slots))
        operation = restamp(slot, 1 << 40 | number * gap_ms << 16)
        change = (ANY_VERSION, None if number == DELETES else b"v" * 1000, operation)
        put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, KEYS[0], b"", *change)
        assert cluster.ask(N1, put).version == number
    left = cluster.stores[N1].get(register_key(item(cluster, KEYS[0])))
    assert left is not None
    assert len(left) <= 330
