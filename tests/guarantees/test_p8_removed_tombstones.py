"""P8 once tombstones are gone: what became of a delete is `unknown`, and no owner ever denies it.

Up to which stamp nobody can tell goes with every copy of a partition. Whole nodes joined by hand;
age and intervals are fractions of a second.
"""

from collections.abc import Callable, Iterator

import pytest
from brain_cluster import CART, KEYS, N1, N2, N3, N4, N5, BrainCluster
from mutations.catalog import RARE, planted

from dynamo.messages.kv import OUTCOME_REQUEST, PUT_RESPONSE, OutcomeRequest
from dynamo.model.types import NodeId, OperationId
from dynamo.repair.anti_entropy.service import AntiEntropy

LONG_MS = 4000.0
"""Many times longer than a tombstone waits, or a change of members takes."""
SOME = KEYS[:8]


class Gone:
    """Keys that were written and deleted, and whose tombstones are removed."""

    def __init__(self, founding: int = 3, partitions: int = 16) -> None:
        timing = {"exchange_interval_ms": 200, "tombstone_age_ms": 300}
        self.cluster = BrainCluster(founding, partitions, sloppy=False, **timing)
        self.deletes: dict[bytes, OperationId] = {}
        for key in SOME:
            self.cluster.written(N1, key, b"old")
            context = self.cluster.get(N2, key).context
            put = self.cluster.put_message(key, b"", context)._replace(payload=None)
            assert self.cluster.ask(N2, put).kind == PUT_RESPONSE
            self.deletes[key] = put.operation
        self.cluster.pass_ms(LONG_MS, 100)
        assert not any(
            store.get(self.cluster.key_of(key)[1])
            for store in self.cluster.stores.values()
            for key in SOME
        )

    def outcome(self, by: NodeId, key: bytes, operation: OperationId) -> str:
        asked = OutcomeRequest(
            OUTCOME_REQUEST, self.cluster.next_id(), 0, 0, CART, key, b"", operation
        )
        state: str = self.cluster.ask(by, asked).state
        return state

    def owned(self, by: NodeId) -> Iterator[bytes]:
        core = self.cluster.cores[by]
        n = core.config.tables[0].n
        for key in SOME:
            if by in core.topology.ring.preference_list(self.cluster.key_of(key)[0], n):
                yield key

    def denied(self, by: NodeId) -> list[bytes]:
        """What an owner says never was."""
        owned = list(self.owned(by))
        assert owned, f"{by} owns none of the keys"
        return [key for key in owned if self.outcome(by, key, self.deletes[key]) != "unknown"]

    def denies_what_never_was(self, by: NodeId) -> bool:
        never = self.cluster.put_message(SOME[0], b"").operation
        return {self.outcome(by, key, never) for key in self.owned(by)} == {"not applied"}


def _moved(world: Gone) -> NodeId:
    """n4 and n5 join, two founders leave: n4 has copied all that it owns."""
    cluster = world.cluster
    for newcomer in (N4, N5):
        cluster.add(newcomer)
        assert cluster.join(N2, newcomer) is not None
        cluster.pass_ms(LONG_MS, 100)
    for founder in (N1, N2):
        assert cluster.order(N3, "leave", founder) is not None
        cluster.pass_ms(LONG_MS, 100)
    assert cluster.epochs()[N4] == 9
    return N4


def _lost(world: Gone) -> NodeId:
    """Every node loses its disk, one after the other."""
    for node in (N1, N2, N3):
        world.cluster.lose_disk(node)
        world.cluster.pass_ms(2000)
        assert not world.cluster.cores[node].kernel.missing()
    return N3


@pytest.mark.parametrize("copied", [_moved, _lost])
def test_who_copied_a_partition_denies_nothing_that_went_with_its_tombstones(
    copied: Callable[[Gone], NodeId], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = Gone()
    with monkeypatch.context() as patched:
        patched.setattr(AntiEntropy, "advance", lambda *_: [])
        by = copied(world)
        assert world.denied(by) == [], "the copy alone tells it"
    world.cluster.stop(by)
    world.cluster.start(by)
    world.cluster.settle()
    assert world.denied(by) == [], "it survives a restart"
    assert world.denies_what_never_was(by)


@pytest.mark.parametrize("copied", [_moved, _lost])
def test_a_copy_without_its_floors_is_found(copied: Callable[[Gone], NodeId]) -> None:
    with planted(RARE["floor left behind by a copy"]):
        world = Gone()
        assert world.denied(copied(world))


def test_a_larger_n_brings_owners_that_deny_nothing_either() -> None:
    world = Gone(5, 32)
    assert world.cluster.order(N1, "alter table", "cart", {"n": 5, "r": 3, "w": 3}) is not None
    for settled in (False, True):
        assert (world.cluster.cores[N1].config.tables[0].extra == 0) == settled
        assert [world.denied(by) for by in world.cluster.cores] == [[]] * 5
        world.cluster.pass_ms(2 * LONG_MS, 100)
    assert all(world.denies_what_never_was(by) for by in world.cluster.cores)
