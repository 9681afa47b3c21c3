"""Which of a reverted disk's values count as collected, and how long the evidence is kept."""

import pytest
from clusters.membership_cluster import N1, N2, MembershipCluster
from samples.records import item, record

from dynamo.messages.kv import REPLICA_PAGE, ReplicaPage
from dynamo.model.causal_history import History
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import Record
from dynamo.repair.gc.missing_values import resolve_missing
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.recovery.reverted_disks import REVERTED, RevertedDisks, encode_reverted
from dynamo.repair.recovery.stale_records import StaleRecords
from dynamo.storage.memory.engine import MemoryEngine

KEY = item(16, b"key")
PARTITION, TABLE = partition_of_key(KEY), table_of_key(KEY)
TREE, FLOOR = (PARTITION, 3), 1 << 20
SEEN = {"collected": 1, "live": 1}
VECTORS = {TABLE: (SEEN, FLOOR)}


def build_siblings(*writers: str) -> bytes:
    """Return a record with a value from each writer, which is its name. All are below FLOOR."""
    values = [decode_record(record(1, each.encode(), each)).values[0] for each in writers]
    return encode_record(Record(History(dict.fromkeys(writers, 1), {}), 0, {}, tuple(values)))


def build_page(*writers: str, whole: bool = True) -> ReplicaPage:
    rows = ((KEY, build_siblings(*writers)),) if writers else ()
    return ReplicaPage(REPLICA_PAGE, 1, rows, True, whole)


def list_values(data: bytes | None) -> list[str]:
    return [value.payload.decode() for value in decode_record(data).values] if data else []


def load_vectors(store: MemoryEngine, actor: str = "n1/a", **options) -> StableVectors:
    return StableVectors(store, actor, {TABLE: 3}, [TREE], [TREE], **options)


@pytest.mark.parametrize("kept", [[], ["live"], ["unseen"], ["live", "unseen"]], ids=str)
def test_a_rebuild_keeps_the_siblings_of_a_collected_value(kept: list[str]) -> None:
    store = MemoryEngine()
    store.put(KEY, build_siblings("collected", *kept), None)
    stale = StaleRecords(store, load_vectors(store), owns=lambda _: True)
    stale.drop_collected(PARTITION, b"", build_page("live"), VECTORS)
    assert list_values(store.get(KEY)) == kept


def test_a_rebuilding_source_supplies_the_sibling_of_a_collected_value() -> None:
    store = MemoryEngine()
    stale = StaleRecords(store, load_vectors(store), owns=lambda _: True)
    stale.record_page(PARTITION, b"", build_page(), VECTORS)
    rows = stale.filter_rows(PARTITION, build_page("collected", "unseen", whole=False))
    assert [list_values(data) for _, data in rows] == [["unseen"]]


def test_a_co_owner_is_told_to_delete_no_value_that_is_stored_here() -> None:
    state = MembershipCluster().cores[N1].kernel.components.repair
    state.trees.put(KEY, build_siblings("live"), None)
    store = MemoryEngine()
    load_vectors(store).take(TREE, SEEN)
    vectors = load_vectors(store)
    vectors.learn([(*TREE, FLOOR)])
    vectors.record_match(TREE)
    state = state._replace(stable_vectors=vectors)
    theirs = build_page("collected", "live", "unseen").items
    assert resolve_missing(state, N2, theirs) == []
    state.trees.absences.begin_audit(PARTITION)
    state.trees.absences.pass_audit(PARTITION)
    sent = resolve_missing(state, N2, theirs)
    assert [list_values(data) for _, data in sent] == [["live", "unseen"]]


@pytest.mark.parametrize("obstacle", [None, "lost record", "no owner"])
def test_only_a_complete_copy_adopts_the_vector_of_its_source(obstacle: str | None) -> None:
    store = MemoryEngine()
    vectors = load_vectors(store)
    stale = StaleRecords(store, vectors, owns=lambda _: obstacle != "no owner")
    stale.record_page(PARTITION, b"", build_page("live"), VECTORS)
    if obstacle == "lost record":
        vectors.forget(PARTITION)
    stale.complete(PARTITION)
    assert vectors.taken(TREE) == ({} if obstacle else SEEN)


@pytest.mark.parametrize("reason", [{"actor": "n1/b"}, {"void": frozenset([PARTITION])}])
def test_a_vector_that_is_discarded_at_a_start_is_established_again(reason: dict) -> None:
    store = MemoryEngine()
    vectors = load_vectors(store)
    vectors.take(TREE, SEEN)
    vectors.learn([(*TREE, FLOOR)])
    for _ in range(2):
        vectors = load_vectors(store, **reason)
        assert vectors.taken(TREE) == {}
        assert vectors.take_renewals(lambda _: True) == {TREE: dict.fromkeys(SEEN, 0)}


@pytest.mark.parametrize(
    ("keeps_ring", "keeps_quorums", "intact", "merged"),
    [
        (True, True, {1}, {2}),
        (True, False, set(), {2}),
        (False, True, set(), set()),
        (False, False, set(), set()),
    ],
)
def test_an_image_is_no_evidence_after_its_owners_change(
    keeps_ring: bool, keeps_quorums: bool, intact: set[int], merged: set[int]
) -> None:
    def load() -> RevertedDisks:
        return RevertedDisks(N1, "b", store, has_recovered=lambda: False, is_owner=lambda: True)

    store = MemoryEngine()
    store.put_meta(REVERTED, encode_reverted("b", [1], [2]))
    running = load()
    running.follow_epoch(keeps_ring=keeps_ring, keeps_quorums=keeps_quorums)
    for disks in running, load():
        assert (disks.intact, disks.merged) == (intact, merged)
