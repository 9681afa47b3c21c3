"""A register copied from another owner is not a vote."""

from types import SimpleNamespace

import pytest
from clusters.membership_cluster import MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, RINGS, TABLE, item

from dynamo.messages.kv import REPLICA_PAGE, REPLICA_SCAN, ReplicaPage, ReplicaScan
from dynamo.messages.strong import STRONG_GET, StrongGet
from dynamo.model.keys import item_key, partition_of_key, register_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.strong.acceptor import (
    FIRST_BALLOT,
    INITIAL_ACCEPTOR,
    Acceptor,
    Ballot,
    build_restored_state,
)
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.catch_up import RegisterCatchUp
from dynamo.strong.gc.copies import RegisterCopies
from dynamo.strong.gc.floors import Floor, Floors, encode_floors
from dynamo.strong.register import Register, encode_register

ONE, TWO = Ballot(1, 1, "p1"), Ballot(1, 2, "p2")
"""Both were promised by a majority; then each reached one owner, and nothing was decided."""


def read(cluster: MembershipCluster, node: NodeId, key: bytes) -> bytes | None:
    answer = cluster.ask(node, StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, key, b""))
    payload: bytes | None = answer.payload
    return payload


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("has_anti_entropy", [False, True])
def test_copy_does_not_decide_a_minority_value(
    has_anti_entropy: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The new owner copies ONE from the two owners that it asks. Anti-entropy then brings TWO."""
    if not has_anti_entropy:
        monkeypatch.setattr(RegisterCatchUp, "copy", lambda *_: False)
    cluster, key = MembershipCluster(4), KEYS[0]
    store_key = item(cluster, key)
    ring = cluster.cores[NodeId("n1")].topology.ring
    leaving, second, third, new_owner = ring.owners[partition_of_key(store_key)]
    left = {
        leaving: Acceptor(TWO),
        second: Acceptor(Ballot(1, 3, "p1"), ONE, encode_register(Register(1, b"one"))),
        third: Acceptor(Ballot(1, 4, "p2"), TWO, encode_register(Register(1, b"two"))),
    }
    for node, state in left.items():
        cluster.stores[node].put(register_key(store_key), state.encoded(), None)
    assert cluster.admin(new_owner, "leave", leaving) is not None
    cluster.pass_ms(3000)
    assert not cluster.cores[new_owner].topology.is_joint
    copy = Acceptor.decoded(cluster.stores[new_owner].get(register_key(store_key)) or b"")
    assert (copy.accepted, copy.is_vote) == (TWO if has_anti_entropy else ONE, False)
    cluster.stop(leaving)
    first = read(cluster, new_owner, key)
    cluster.stop(second)
    assert read(cluster, new_owner, key) == first, "what was read once stays"


def test_restored_value_counts_as_a_vote() -> None:
    value = encode_register(Register(2, b"two", base=ONE[:], steps=(b"one",)))
    restored = INITIAL_ACCEPTOR.copied(
        Acceptor.decoded(build_restored_state([Acceptor(TWO, ONE, value).encoded()]))
    )
    alone = encode_register(Register(2, b"two"))
    assert restored == Acceptor(FIRST_BALLOT, FIRST_BALLOT, alone), "no ballot means anything there"


def test_a_reverted_node_copies_from_an_image_all_but_what_it_has_collected() -> None:
    state = SimpleNamespace(me="n1", rings=RINGS, epoch=1, tables={1: TABLE}, protocol=PROTOCOL_MAX)
    store = MemoryEngine()
    floors = Floors(store, lambda table: False)
    floors.verified = encode_floors({1: Floor(ONE, changes=2)})
    acceptors = AcceptorStore(
        state,
        "a",
        store,
        lambda partition: "",
        [],
        floors,
        on_accept=lambda *_: None,
        admit_prepares=lambda source, requests, now_ms: requests,
    )
    copies = RegisterCopies(
        state,
        store,
        acceptors,
        is_transfer=False,
        is_given_up=lambda node: True,
        is_image=lambda node: True,
        intact={0},
    )
    collected, missed = item_key(0, 1, b"collected", b""), item_key(0, 1, b"missed", b"")
    value = encode_register(Register(1, b"value"))
    rows = (
        (register_key(collected), Acceptor(ONE, ONE, value).encoded()),
        (register_key(missed), Acceptor(TWO, TWO, value).encoded()),
    )
    page = ReplicaPage(REPLICA_PAGE, 1, rows, last=True, whole=False)
    copies.merge_page("n2", 0, b"", page, lambda key: False)
    assert (acceptors.held(collected).value, acceptors.held(missed).value) == (b"", value)


@pytest.mark.compiled
@pytest.mark.slow
def test_non_voter_is_no_source_for_a_new_owner(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A vote in flight from a lost disk decides a value that only one other owner has."""
    cluster, key = MembershipCluster(5, 32), KEYS[0]
    store_key = item(cluster, key)
    ring = cluster.cores[NodeId("n1")].topology.ring
    leaving, second, third, new_owner, _ = ring.owners[partition_of_key(store_key)]
    cluster.lose_disk(third)
    epochs = cluster.cores[third].reconfiguration._epochs
    monkeypatch.setattr(
        epochs, "_propose_recovery", lambda now_ms: []
    )  # it never requests its vote
    cluster.pass_ms(5000)
    assert not cluster.cores[third].kernel.missing_partitions()
    scan = ReplicaScan(REPLICA_SCAN, 1, partition_of_key(store_key), ItemKey(b""))
    pages = [cluster.cores[third].kernel._replica.scan(to, scan) for to in (second, new_owner)]
    counts = [page.message.whole for page in pages]  # type: ignore[union-attr]
    assert counts == [True, False], "an owner copies from both others, a joining node from any two"
    epochs.is_epoch_confirmed = True  # as after that request's first phase; its own copy needs it
    decided = Acceptor(TWO, ONE, encode_register(Register(1, b"decided")))
    cluster.stores[leaving].put(register_key(store_key), decided.encoded(), None)
    cluster.stop(leaving)
    assert cluster.admin(second, "leave", leaving) is not None
    cluster.pass_ms(5000)
    cluster.start(leaving)
    cluster.pass_ms(5000)
    assert not cluster.cores[second].topology.is_joint
    assert read(cluster, second, key) == b"decided"
