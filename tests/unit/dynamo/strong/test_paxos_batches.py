"""Strong writes that share messages keep their own ballots, checks and outcomes."""

from collections import Counter
from typing import Any

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, accepted, damage, item

from dynamo.errors import Code, ProtocolViolation
from dynamo.kernel.read_sets import find_read_set
from dynamo.limits import LARGE_WRITE_BYTES
from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.events import Received
from dynamo.messages.kv import ReplicaRefused
from dynamo.messages.registry import parse
from dynamo.messages.strong import (
    ACCEPT_BATCH,
    ACCEPT_REQUEST,
    ITEM_ID_SHIFT,
    PREPARE_BATCH,
    PREPARE_REQUEST,
    STRONG_PUT,
    STRONG_PUTS,
    AcceptedBatch,
    BallotRejected,
    PromiseBatch,
    StrongPuts,
)
from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.load import WRITE, Caller
from dynamo.ports import BEHIND, CORRUPT, DISK_FULL
from dynamo.records.record import operation_id
from dynamo.strong import proposers
from dynamo.strong.outbox import BATCHED_BYTES_MAX
from dynamo.strong.register import ANY_VERSION, Verdict
from dynamo.testing.cluster.in_memory import CLIENT, Envelope

FEW = KEYS[:5]


class Ledger(MembershipCluster):
    """Counts the messages between n1 and n2."""

    def __init__(self) -> None:
        self.traffic: Counter[str] = Counter()
        super().__init__()

    def receive(self, envelope: Envelope) -> bool:
        name = type(envelope.message).__name__
        if {envelope.source, envelope.to} == {N1, N2} and name.startswith(
            ("Prep", "Prom", "Accept")
        ):
            self.traffic[name] += 1
        return super().receive(envelope)

    def take_traffic(self) -> Counter[str]:
        traffic, self.traffic = self.traffic, Counter()
        return traffic

    def build_write(self, key: bytes, payload: bytes | None, expected: int = ANY_VERSION) -> Any:
        number = self.next_id()
        return key, b"", expected, payload, operation_id(1 << 40 | number, 1, number), 0

    def build_batch(self, writes: list[Any]) -> StrongPuts:
        return StrongPuts(STRONG_PUTS, self.next_id(), 0, 0, LEDGER, tuple(writes))

    def write_batch(self, writes: list[Any]) -> list[Any]:
        batch = self.build_batch(writes)
        self.ask(N1, batch)
        return [self.answers.get(batch.id | n << ITEM_ID_SHIFT) for n in range(1, len(writes) + 1)]

    def put_all(self, keys: list[bytes], payload: bytes = b"v") -> list[int]:
        """Send single puts in one frame, and return their versions."""
        puts = [
            (
                STRONG_PUT,
                self.next_id(),
                0,
                0,
                LEDGER,
                *self.build_write(key, payload)[:5],
                False,
                0,
            )
            for key in keys
        ]
        self.feed(N1, Received(CLIENT, puts))
        self.settle()
        return [self.answers[put[1]].version for put in puts]

    def ask_acceptor(self, kind: int, requests: list[Any]) -> tuple[list[Any], list[Any]]:
        """Return n3's responses to a batch from n1, before and after its sync."""
        self.feed_message(N3, (kind, tuple(requests)), N1)
        before, self.wires = self.wires, []
        self.persist_node(N3)
        after, self.wires = self.wires, []
        return [each.message for each in before], [each.message for each in after]

    def build_accept(self, id: int, key: bytes, counter: int, epoch: int = 1) -> Any:
        return ACCEPT_REQUEST, id, item(self, key), (epoch, counter, "n9"), b"", counter + 1


@pytest.fixture
def ledger() -> Ledger:
    ledger = Ledger()
    assert ledger.put_all(FEW) == [1] * len(FEW)
    return ledger


def test_concurrent_puts_share_each_message(ledger: Ledger) -> None:
    phases = ("PrepareBatch", "PromiseBatch", "AcceptBatch", "AcceptedBatch")
    assert ledger.take_traffic() == dict.fromkeys(phases, 1)
    assert ledger.put_all(FEW) == [2] * len(FEW)
    assert ledger.take_traffic() == dict.fromkeys(phases[2:], 1)
    for node in N1, N2, N3:
        assert len({accepted(ledger, node, key) for key in FEW}) == len(FEW)
        ledger.cores[node].kernel.validate_store()


def test_each_write_of_a_batch_has_its_own_outcome(ledger: Ledger) -> None:
    build = ledger.build_write
    applied, conflict, invalid, deleted = ledger.write_batch(
        [build(FEW[0], b"w", 1), build(FEW[1], b"w", 7), build(b"", b"w"), build(FEW[2], None)]
    )
    assert (applied.verdict, applied.version) == (Verdict.APPLIED, 2)
    assert (conflict.verdict, conflict.version, conflict.payload) == (Verdict.CONFLICT, 1, b"v")
    assert (invalid.code, deleted.verdict) == (Code.KEY_TOO_LARGE, Verdict.APPLIED)


def test_many_puts_fill_several_batches(ledger: Ledger) -> None:
    keys = [b"%d" % number for number in range(ITEMS_AT_ONCE_MAX + 2)]
    ledger.take_traffic()
    assert ledger.put_all(keys) == [1] * len(keys)
    assert ledger.take_traffic()["AcceptedBatch"] == 2


def test_large_values_travel_alone(ledger: Ledger) -> None:
    ledger.take_traffic()
    assert ledger.put_all(FEW, bytes(BATCHED_BYTES_MAX)) == [2] * len(FEW)
    assert ledger.take_traffic() == {"AcceptRequest": len(FEW), "Accepted": len(FEW)}
    requests = [(PREPARE_REQUEST, 1, item(ledger, key), (1, 900, "n9")) for key in FEW]
    _, promises = ledger.ask_acceptor(PREPARE_BATCH, requests)
    assert len(promises) == len(FEW)
    with pytest.raises(ProtocolViolation):
        parse(ledger.build_batch([ledger.build_write(b"k", bytes(LARGE_WRITE_BYTES))])[:])


def test_an_acceptor_judges_each_accept_and_acknowledges_after_the_sync(ledger: Ledger) -> None:
    damage(ledger, N3, FEW[4])
    build = ledger.build_accept
    requests = [build(0, FEW[0], 900), build(1, FEW[1], 1), build(2, FEW[2], 900, epoch=2)]
    requests += [build(3, FEW[3], 900), build(4, FEW[4], 900)]
    before, after = ledger.ask_acceptor(ACCEPT_BATCH, requests)
    kinds = [(type(each), each.id) for each in before]
    assert kinds == [(BallotRejected, 1), (ReplicaRefused, 2), (BallotRejected, 4)]
    assert before[1].cause == BEHIND
    assert [(type(each), each.ids) for each in after] == [(AcceptedBatch, (0, 3))]


def test_a_value_that_is_replaced_before_the_sync_is_not_acknowledged(ledger: Ledger) -> None:
    build = ledger.build_accept
    requests = [build(0, FEW[0], 900), build(1, FEW[0], 902), build(2, FEW[1], 900)]
    _, (rejected, acknowledged) = ledger.ask_acceptor(ACCEPT_BATCH, requests)
    assert (type(rejected), rejected.id, acknowledged.ids) == (BallotRejected, 0, (1, 2))


def test_only_promises_in_memory_precede_the_sync(ledger: Ledger) -> None:
    damage(ledger, N3, FEW[2])
    keys = [*FEW[:3], b"new", b"newer"]
    requests = [(PREPARE_REQUEST, id, item(ledger, k), (1, 900, "n9")) for id, k in enumerate(keys)]
    (refused, absent), (logged,) = ledger.ask_acceptor(PREPARE_BATCH, requests)
    assert (refused.id, refused.cause) == (2, CORRUPT)
    assert type(absent) is type(logged) is PromiseBatch
    assert [each[1] for each in absent.responses] == [3, 4]
    assert [each[1:3] for each in logged.responses] == [
        (id, accepted(ledger, N3, FEW[id])) for id in (0, 1)
    ]


def test_a_batch_repairs_a_corrupt_register_and_its_tree(ledger: Ledger) -> None:
    damage(ledger, N3, FEW[0])
    requests = [ledger.build_accept(id, FEW[id], 5000) for id in (0, 1)]
    assert ledger.ask_acceptor(ACCEPT_BATCH, requests)[1][0].ids == (0, 1)
    assert accepted(ledger, N3, FEW[0]).counter == 5000


def test_full_disks_refuse_a_batchs_puts_and_take_its_deletes(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    for store in ledger.stores.values():
        monkeypatch.setattr(store, "refusal", lambda: DISK_FULL)
    writes = [ledger.build_write(key, b"longer") for key in FEW[:2]]
    responses = ledger.write_batch(writes + [ledger.build_write(key, None) for key in FEW[2:]])
    assert [(each.code, each.unknown) for each in responses[:2]] == [(Code.OVERLOADED, False)] * 2
    assert [each.verdict for each in responses[2:]] == [Verdict.APPLIED] * 3


def test_an_owner_abstains_for_each_partition_and_table_by_itself(ledger: Ledger) -> None:
    accepts = [ledger.build_accept(id, key, 900) for id, key in enumerate(FEW[:4])]
    ready = ledger.cores[N3].kernel.components.readable.ready
    ready.remove(partition_of_key(accepts[1][2]))
    unknown = accepts[2][2][:2] + b"\0\0\1\0" + accepts[2][2][6:]
    accepts[2] = (*accepts[2][:2], unknown, *accepts[2][3:])
    refused, (acknowledged,) = ledger.ask_acceptor(ACCEPT_BATCH, accepts)
    assert [(type(each), each.id) for each in refused] == [(ReplicaRefused, 1), (ReplicaRefused, 2)]
    assert acknowledged.ids == (0, 3)


def test_batches_are_prefetched_and_metered_by_item(ledger: Ledger) -> None:
    state = ledger.cores[N1].kernel.state
    batch = ledger.build_batch([ledger.build_write(key, b"w") for key in FEW])[:]
    accepts = tuple(ledger.build_accept(1, key, 9) for key in FEW)
    prepares = tuple((PREPARE_REQUEST, *each[1:4]) for each in accepts)
    for raw in batch, (ACCEPT_BATCH, accepts), (PREPARE_BATCH, prepares):
        read_set = find_read_set(state, raw)
        assert read_set is not None
        assert read_set.keys == tuple(register_key(item(ledger, key)) for key in FEW)
    state.load.count(Caller(), [batch], state.tables, 0.0, ledger.now_ms)
    seconds, tables, _ = state.load.measure_rates(10, ledger.now_ms - 1000, ledger.now_ms)
    assert tables[LEDGER].counts[WRITE] * seconds == pytest.approx(len(FEW))
    assert {each.key for each in tables[LEDGER].keys} == set(FEW)


def test_small_writes_over_large_values_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """A conflict sends the old value to every owner. All at once, they would overflow a link."""
    ledger, large = Ledger(), bytes(2 * BATCHED_BYTES_MAX)
    assert ledger.put_all(FEW, large) == [1] * len(FEW)
    monkeypatch.setattr(proposers, "LARGE_ROUNDS_BYTES_MAX", 2 * len(large))
    writes = [ledger.build_write(key, b"small", expected=7) for key in FEW]
    batch = ledger.build_batch([*writes, ledger.build_write(KEYS[len(FEW)], b"small")])
    ledger.ask(N1, batch)
    ids = [batch.id | number << ITEM_ID_SHIFT for number in range(1, len(FEW) + 2)]
    assert [id in ledger.answers for id in ids] == [True, True, False, False, False, True]
    ledger.pass_ms(10, step_ms=2)
    assert [ledger.answers[id].verdict for id in ids[:-1]] == [Verdict.CONFLICT] * len(FEW)
    ledger.cores[N1].kernel.validate_background()
