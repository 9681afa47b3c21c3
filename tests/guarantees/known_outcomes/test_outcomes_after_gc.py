"""P8 after tombstone GC: a collected delete is `unknown`, never `not applied`.

Every copy of a partition must carry the low watermark below which outcomes are unknown.
"""

from collections.abc import Callable, Iterator

import pytest
from clusters.membership_cluster import CART, KEYS, N1, N2, N3, N4, N5, MembershipCluster
from mutations.catalog import RARE, apply_mutation

from dynamo.messages.kv import OUTCOME_REQUEST, PUT_RESPONSE, OutcomeRequest
from dynamo.model.types import NodeId, OperationId
from dynamo.repair.passes.records import RecordPasses

LONG_MS = 4000.0
"""Much longer than tombstone GC or a membership change takes."""
SAMPLE_KEYS = KEYS[:8]


class CollectedDeletes:
    """A cluster whose deleted keys have had their tombstones collected."""

    def __init__(self, founding: int = 3, partitions: int = 16) -> None:
        timing = {"exchange_interval_ms": 200, "tombstone_age_ms": 300}
        self.cluster = MembershipCluster(founding, partitions, sloppy=False, **timing)
        self.deletes: dict[bytes, OperationId] = {}
        for key in SAMPLE_KEYS:
            self.cluster.put_ok(N1, key, b"old")
            context = self.cluster.get(N2, key).context
            put = self.cluster.put_message(key, b"", context)._replace(payload=None)
            assert self.cluster.ask(N2, put).kind == PUT_RESPONSE
            self.deletes[key] = put.operation
        self.cluster.pass_ms(LONG_MS, 100)
        assert not any(
            store.get(self.cluster.place(key)[1])
            for store in self.cluster.stores.values()
            for key in SAMPLE_KEYS
        )

    def outcome(self, by: NodeId, key: bytes, operation: OperationId) -> str:
        request = OutcomeRequest(
            OUTCOME_REQUEST, self.cluster.next_id(), 0, 0, CART, key, b"", operation
        )
        state: str = self.cluster.ask(by, request).state
        return state

    def owned(self, by: NodeId) -> Iterator[bytes]:
        core = self.cluster.cores[by]
        n = core.config.tables[0].n
        for key in SAMPLE_KEYS:
            if by in core.topology.ring.preference_list(self.cluster.place(key)[0], n):
                yield key

    def misreported(self, by: NodeId) -> list[bytes]:
        """Return the keys for which this owner reports an outcome other than `unknown`."""
        owned = list(self.owned(by))
        assert owned, f"{by} owns none of the keys"
        return [key for key in owned if self.outcome(by, key, self.deletes[key]) != "unknown"]

    def resolves_new_operations(self, by: NodeId) -> bool:
        never = self.cluster.put_message(SAMPLE_KEYS[0], b"").operation
        return {self.outcome(by, key, never) for key in self.owned(by)} == {"not applied"}


def _replace_founders(world: CollectedDeletes) -> NodeId:
    """Add n4 and n5 and remove two founders; return a node with only copied data."""
    cluster = world.cluster
    for joining in (N4, N5):
        cluster.add(joining)
        assert cluster.join(N2, joining) is not None
        cluster.pass_ms(LONG_MS, 100)
    for founder in (N1, N2):
        assert cluster.admin(N3, "leave", founder) is not None
        cluster.pass_ms(LONG_MS, 100)
    assert cluster.epochs()[N4] == 9
    return N4


def _wipe_all_disks(world: CollectedDeletes) -> NodeId:
    """Wipe and rebuild each node in turn."""
    for node in (N1, N2, N3):
        world.cluster.lose_disk(node)
        world.cluster.pass_ms(2000)
        assert not world.cluster.cores[node].kernel.missing()
    return N3


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("copied", [_replace_founders, _wipe_all_disks])
def test_copied_partition_keeps_its_low_watermark(
    copied: Callable[[CollectedDeletes], NodeId], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = CollectedDeletes()
    with monkeypatch.context() as patched:
        patched.setattr(RecordPasses, "_find_delay_ms", lambda *_: 1000)
        by = copied(world)
        assert world.misreported(by) == [], "the watermark must arrive without anti-entropy"
    world.cluster.stop(by)
    world.cluster.start(by)
    world.cluster.settle()
    assert world.misreported(by) == [], "it survives a restart"
    assert world.resolves_new_operations(by)


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("copied", [_replace_founders, _wipe_all_disks])
def test_mutation_that_drops_the_watermark_is_detected(
    copied: Callable[[CollectedDeletes], NodeId],
) -> None:
    with apply_mutation(RARE["floor left behind by a copy"]):
        world = CollectedDeletes()
        assert world.misreported(copied(world))


@pytest.mark.slow
def test_owners_added_by_a_larger_n_respect_the_watermark() -> None:
    world = CollectedDeletes(5, 32)
    assert world.cluster.admin(N1, "alter table", "cart", {"n": 5, "r": 3, "w": 3}) is not None
    for settled in (False, True):
        assert (world.cluster.cores[N1].config.tables[0].extra == 0) == settled
        assert [world.misreported(by) for by in world.cluster.cores] == [[]] * 5
        world.cluster.pass_ms(2 * LONG_MS, 100)
    assert all(world.resolves_new_operations(by) for by in world.cluster.cores)
