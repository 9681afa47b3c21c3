"""Strong pages: what a majority resolves in one round, and what needs a read of its own."""

from typing import Any

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster
from clusters.strong_registers import LEDGER, item
from hypothesis import given
from hypothesis import strategies as st

from dynamo.coordination.reads.pages import RangeResponse, tally_votes
from dynamo.messages.events import Received
from dynamo.messages.query import (
    NO_VOTE,
    QUERY_KEYS,
    QUERY_RESPONSE,
    REGISTER_QUERY,
    QueryKeys,
    QueryResponse,
    RegisterQuery,
    strong_item,
)
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import parse_item_key, partition_of_key, register_key, table_bounds
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.operations.strong_pages import PAGE_BYTES_TARGET, READS_AT_ONCE, resolve_page
from dynamo.ports import BEHIND
from dynamo.records.record import operation_id
from dynamo.ring.quorums import OwnerQuorum
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.strong.acceptor import Acceptor, Ballot
from dynamo.strong.page_votes import PageVotes
from dynamo.strong.register import ANY_VERSION, Register, encode_register

JOBS = [b"%02d" % number for number in range(20)]
HEAD = (JOBS[-1], (b"job",))


def write(cluster: MembershipCluster, jobs: list[bytes], value: bytes | None) -> None:
    for job in jobs:
        id = cluster.next_id()
        change = ANY_VERSION, value, operation_id(1 << 40 | id, 1, id), False
        put = StrongPut(STRONG_PUT, id, 0, 0, LEDGER, b"queue", job, *change)
        assert cluster.ask(N1, put).version


def queue(*stale: NodeId) -> MembershipCluster:
    """Return a cluster with all jobs but the last deleted; `stale` nodes missed the deletes."""
    cluster = MembershipCluster()
    write(cluster, JOBS, b"job")
    cluster.partition_network(*stale)
    write(cluster, JOBS[:-1], None)
    cluster.partition_network()
    return cluster


def key_range(cluster: MembershipCluster) -> tuple[ItemKey, ItemKey]:
    return table_bounds(partition_of_key(item(cluster, b"queue")), LEDGER)


def first_page(cluster: MembershipCluster, node: NodeId, limit: int = 1) -> list[Any]:
    query = QueryKeys(QUERY_KEYS, cluster.next_id(), 0, 0, *key_range(cluster), False, limit)
    if cluster.ask(node, query) is None:
        cluster.pass_ms(600)
    return [(parse_item_key(key)[3], values) for key, values, _ in cluster.answers[query.id].items]


@pytest.mark.parametrize("stale", [(), (N2,), (N3,)])
def test_one_page_skips_the_deleted_items(stale: tuple[NodeId, ...]) -> None:
    cluster = queue(*stale)
    for node in (N1, N2, N3):
        assert first_page(cluster, node) == [HEAD]


@pytest.mark.parametrize("fault", ["hold", "stop"])
def test_a_disagreement_without_a_tiebreaker_is_left_to_the_caller(fault: str) -> None:
    cluster = queue(N3)
    getattr(cluster, fault)(N2)
    assert first_page(cluster, N3, 100) == [*((job, ()) for job in JOBS[:-1]), HEAD]


def test_a_stale_replica_does_not_end_a_small_page_at_its_first_item() -> None:
    cluster = queue(N3)
    cluster.stop(N2)
    assert first_page(cluster, N3) == [*((job, ()) for job in JOBS[:-1]), HEAD]


def test_a_replica_does_not_vote_in_another_epoch() -> None:
    cluster = MembershipCluster()
    core = cluster.cores[N1]
    query = RegisterQuery(REGISTER_QUERY, 1, *key_range(cluster), False, 1, b"", core.epoch + 1)
    (response,) = core.handle(Received(N2, [tuple(query)]), Instant(cluster.now_ms, 0))
    assert response.message.cause == BEHIND


def test_only_a_synced_accepted_unexpired_value_is_decided() -> None:
    store, key = MemoryEngine(), register_key(ItemKey(bytes(10)))
    votes, ballot = PageVotes(store, lambda: 999), Ballot(1, 1, "n1")
    state = Acceptor(ballot, ballot, encode_register(Register(3, b"v", expires_ms=1000)))
    vote = votes.encode(key, state.encoded())
    assert votes.decode(vote) == (3, b"v", 1000)
    assert PageVotes(store, lambda: 1000).decode(vote) is None
    assert votes.encode(key, state._replace(accepted=Ballot(1, 2, "n1")).encoded()) != vote
    assert votes.encode(key, state._replace(is_vote=False).encoded()) == NO_VOTE
    assert votes.encode(key, b"corrupt") == NO_VOTE
    store.put(key, state.encoded(), 1)
    assert votes.encode(key, state.encoded()) == NO_VOTE


REPLICAS = st.dictionaries(st.sampled_from(JOBS[:6]), st.sampled_from([NO_VOTE, b"a", b"b"]))


@given(st.lists(st.tuples(REPLICAS, st.integers(1, 7)), min_size=2, max_size=3), st.booleans())
def test_a_tally_reports_only_what_a_majority_holds(replicas: list[Any], reverse: bool) -> None:
    answers = [
        RangeResponse(tuple(sorted(held.items(), reverse=reverse)[:cut]), cut <= len(held))
        for held, cut in replicas
    ]
    named = [(f"n{at}", answer) for at, answer in enumerate(answers)]
    votes, upto = tally_votes(named, OwnerQuorum(2), reverse=reverse)
    keys = sorted(JOBS[:6], reverse=reverse)
    covered, tally = keys[: keys.index(upto) + 1] if upto else keys, dict(votes)
    assert list(tally) == [key for key in covered if key in tally]
    for key in covered:
        if tally.get(key) != NO_VOTE:
            assert [held.get(key) for held, _ in replicas].count(tally.get(key)) >= 2


@pytest.mark.parametrize(("limit", "size"), [(1, 1), (7, 1), (1000, 1), (1000, PAGE_BYTES_TARGET)])
async def test_resolved_pages_cover_every_live_item_once(limit: int, size: int) -> None:
    value = bytes(size)
    table = {ItemKey(bytes([number])): value if number % 3 else None for number in range(100)}
    resolved = {key for key in table if table[key] and key[0] % 5 == 0}

    async def read(key: ItemKey) -> tuple[bytes | None, int]:
        assert key not in resolved
        return table[key], 1

    rest = [strong_item(key, 1, value) if key in resolved else (key, (), b"") for key in table]
    found: list[Any] = []
    while rest:
        page = await resolve_page(
            QueryResponse(QUERY_RESPONSE, 0, tuple(rest), b"", 0), limit, read
        )
        assert len(page.items) <= (limit if size == 1 else READS_AT_ONCE)
        found += page.items
        rest = [each for each in rest if page.upto and each[0] > page.upto]
    assert found == [strong_item(key, 1, value) for key in table if table[key]]
