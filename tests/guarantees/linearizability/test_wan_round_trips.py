"""P7 over a WAN: the round trips and log writes that strong reads and writes cost.

Only the network takes time; disks and CPUs are instantaneous.
"""

from itertools import product
from typing import Any, NamedTuple

import pytest
from clusters.ledger_cluster import LEDGER, Ledger, result_of

from dynamo.coordination.fitness import FitnessService
from dynamo.messages.strong import STRONG_GET, AcceptRequest, StrongGet
from dynamo.model.types import NodeId
from dynamo.strong.register import ANY_VERSION, NO_VALUE, Verdict
from dynamo.strong.service import GRAIN_MS
from dynamo.testing.cluster.in_memory import Envelope

NODES = ("n1", "n2", "n3")
UNEQUAL = (30.0, 45.0, 50.0)
"""One-way latencies in ms: n1-n2, n1-n3 and n2-n3."""
TWO_NEAR = (1.0, 80.0, 80.0)
LAYOUTS = [(5.0,) * 3, (30.0,) * 3, (80.0,) * 3, UNEQUAL, TWO_NEAR]
LIMIT_MS = 3000.0


class ReadCost(NamedTuple):
    """The result and cost of a read."""

    version: int
    took_ms: float
    rounds: int = 0
    """Accept rounds run by the coordinator."""
    log_bytes: int = 0
    """Bytes logged by all nodes during the read."""


class WanLedger(Ledger):
    """Three nodes with configurable link latencies, initially zero."""

    def __init__(self) -> None:
        self.latencies_ms: dict[frozenset[str], float] = {}
        self.in_transit: list[tuple[float, Any]] = []
        """(arrival time, envelope) pairs."""
        self.proposed: set[tuple[str, int]] = set()
        """(proposer, request id) of every accept round."""
        super().__init__()
        self.change("n1", b"a")

    def set_latencies(self, *latencies_ms: float) -> None:
        pairs = ("n1", "n2"), ("n1", "n3"), ("n2", "n3")
        self.latencies_ms = dict(zip(map(frozenset, pairs), latencies_ms, strict=True))

    def nearest_ms(self, node: str) -> float:
        """Return the round-trip time to the nearest peer."""
        return 2 * min(delay_ms for pair, delay_ms in self.latencies_ms.items() if node in pair)

    def wait(self, id: int) -> Any:
        """Advance time until the response arrives, and return it."""
        until_ms = self.now_ms + LIMIT_MS
        self.settle()
        while id not in self.answers:
            assert self.now_ms < until_ms, "the request timed out"
            arrivals = [due_ms for due_ms, _ in self.in_transit]
            self.now_ms = max(self.now_ms, min([*self.deadlines().values(), *arrivals]))
            self.fire_timers()
            self.settle()
        return self.answers[id]

    def deadlines(self) -> dict[NodeId, float]:
        deadlines = {name: core.kernel.deadline() for name, core in self.cores.items()}
        return {name: due_ms for name, due_ms in deadlines.items() if due_ms is not None}

    def read(self, at: str) -> ReadCost:
        id, start_ms = self.next_id(), self.now_ms
        rounds, log_bytes = self.rounds_by(at), self.log_bytes()
        self.feed_message(at, StrongGet(STRONG_GET, id, 0, 0, LEDGER, b"k", b""))
        verdict, version, _ = result_of(self.wait(id))
        assert verdict is Verdict.READ
        spent = self.rounds_by(at) - rounds, self.log_bytes() - log_bytes
        return ReadCost(version, self.now_ms - start_ms, *spent)

    def rounds_by(self, node: str) -> int:
        return sum(proposer == node for proposer, _ in self.proposed)

    def log_bytes(self) -> int:
        engines = [machine.engine for machine in self.machines.values()]
        return sum(engine.figures().log_bytes for engine in engines if engine is not None)

    def deliver_round(self) -> bool:
        for source, to, message in self.wires:
            if isinstance(message, AcceptRequest):
                self.proposed.add((str(source), message.id))
            delay_ms = self.latencies_ms.get(frozenset((str(source), str(to))), 0.0)
            self.in_transit.append((self.now_ms + delay_ms, Envelope(source, to, message)))
        self.wires = [wire for due_ms, wire in self.in_transit if due_ms <= self.now_ms]
        self.in_transit = [each for each in self.in_transit if each[0] > self.now_ms]
        return super().deliver_round()

    def stop_node(self, name: NodeId, reason: str) -> None:
        self.in_transit = [each for each in self.in_transit if name not in each[1][:2]]
        super().stop_node(name, reason)


def missed_by_n2(has_crashed: bool = True) -> WanLedger:
    """Return a cluster in which n2 was down during the last write."""
    ledger = WanLedger()
    (ledger.crash if has_crashed else ledger.stop)("n2")
    ledger.change("n1", b"b")
    ledger.start("n2")
    ledger.set_latencies(*UNEQUAL)
    return ledger


@pytest.mark.parametrize("latencies_ms", LAYOUTS)
def test_a_read_is_one_round_trip_and_writes_nothing(latencies_ms: tuple[float, ...]) -> None:
    ledger = WanLedger()
    ledger.set_latencies(*latencies_ms)
    for node in NODES:
        assert ledger.read(node) == ReadCost(1, ledger.nearest_ms(node))


@pytest.mark.parametrize("latencies_ms", [UNEQUAL, TWO_NEAR])
def test_read_right_after_a_write_is_one_round_trip(latencies_ms: tuple[float, ...]) -> None:
    """The write may not have reached the third owner yet."""
    ledger = WanLedger()
    ledger.set_latencies(*latencies_ms)
    for version, (proposer, reader) in enumerate(product(NODES, NODES), 2):
        assert result_of(ledger.wait(ledger.begin(proposer, b"b")))[1] == version
        assert ledger.read(reader)[:3] == (version, ledger.nearest_ms(reader), 0)


def test_stale_reader_waits_for_the_other_two_owners() -> None:
    assert missed_by_n2().read("n2") == ReadCost(2, 100.0)


def test_slow_or_failed_owner_does_not_delay_the_others() -> None:
    ledger = WanLedger()
    ledger.set_latencies(30.0, 250.0, 250.0)
    assert [ledger.read(node) for node in NODES] == [
        ReadCost(1, 60.0),
        ReadCost(1, 60.0),
        ReadCost(1, 500.0),
    ]
    ledger.crash("n3")
    assert [ledger.read(node) for node in NODES[:2]] == [ReadCost(1, 60.0)] * 2


@pytest.mark.parametrize(
    ("has_crashed", "silent_ms", "took_ms"), [(False, 0, 240), (True, 0, 280), (True, 1000, 180)]
)
def test_read_writes_back_when_two_owners_differ_and_one_is_silent(
    monkeypatch: pytest.MonkeyPatch, has_crashed: bool, silent_ms: float, took_ms: float
) -> None:
    """The read waits one extra round trip unless n3 is already suspected, then runs both phases.

    Just after a crash, n2 also delays its own promise for an n3 that is not yet suspected.
    """
    # A background probe syncs the log, which would count as a cost of the reads.
    monkeypatch.setattr(FitnessService, "_on_probe", lambda *_: [])
    ledger = missed_by_n2(has_crashed)
    ledger.hold("n3", "n1")
    ledger.hold("n3", "n2")
    ledger.pass_ms(silent_ms)
    version, waited_ms, rounds, _ = ledger.read("n2")
    assert (version, rounds) == (2, 1)
    assert took_ms <= waited_ms <= took_ms + GRAIN_MS
    assert [ledger.read(node) for node in ("n2", "n1")] == [ReadCost(2, 60.0)] * 2


@pytest.mark.slow
def test_contended_read_needs_at_most_one_accept_round() -> None:
    ledger = WanLedger()
    ledger.set_latencies(30.0, 80.0, 80.0)
    changing, decided, rounds = ledger.begin("n1", b"b"), 1, 0
    for reader in ("n2", "n3") * 4:
        read = ledger.read(reader)
        assert read.version >= decided
        assert read.rounds <= 1
        assert read.took_ms <= 4 * ledger.nearest_ms(reader) + GRAIN_MS
        decided, rounds = read.version, rounds + read.rounds
        if changing in ledger.answers:
            decided = max(decided, result_of(ledger.answers[changing])[1])
            changing = ledger.begin("n1", b"b")
    assert 0 < rounds < 8


@pytest.mark.parametrize("latencies_ms", LAYOUTS)
def test_write_takes_one_round_trip_for_the_last_proposer_and_otherwise_two(
    latencies_ms: tuple[float, ...],
) -> None:
    ledger = WanLedger()
    ledger.set_latencies(*latencies_ms)
    changes = (
        ("n1", 2, NO_VALUE, b"created"),
        ("n1", 1, 1, b"if it has version 1"),
        ("n2", 2, ANY_VERSION, b"whatever there is"),
        ("n2", 1, ANY_VERSION, None),
        ("n3", 2, NO_VALUE, b"created anew"),
    )
    for node, round_trips, expected, payload in changes:
        operation, start_ms = ledger.operation(), ledger.now_ms
        id = ledger.begin(node, payload, expected, operation, key=b"another")
        assert result_of(ledger.wait(id))[0] is Verdict.APPLIED
        assert ledger.now_ms - start_ms == round_trips * ledger.nearest_ms(node)
        ledger.pass_ms(max(latencies_ms))
