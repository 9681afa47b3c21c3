"""P7 where owners are far apart: what a read and a change cost there.

n1 ── 30 ms ── n2      each message takes as long as its way,
  ╲           ╱        disks and processors take no time
 45 ms     50 ms
     ╲   ╱
      n3
"""

from itertools import product
from typing import Any, NamedTuple

import pytest
from test_p7_strong import LEDGER, Ledger, told

from dynamo.messages.events import Tick
from dynamo.messages.strong import STRONG_GET, AcceptRequest, StrongGet
from dynamo.model.types import NodeId
from dynamo.strong.register import ANY_VERSION, NO_VALUE, Verdict
from dynamo.strong.service import GRAIN_MS

NODES = ("n1", "n2", "n3")
UNEQUAL = (30.0, 45.0, 50.0)
"""ms from n1 to n2, from n1 to n3, and from n2 to n3."""
TWO_NEAR = (1.0, 80.0, 80.0)
PLACES = [(5.0,) * 3, (30.0,) * 3, (80.0,) * 3, UNEQUAL, TWO_NEAR]
LIMIT_MS = 3000.0


class Read(NamedTuple):
    """What a read has told, and cost."""

    version: int
    took_ms: float
    rounds: int = 0
    """In which the node that was asked had a value accepted."""
    log_bytes: int = 0
    """Written by all nodes meanwhile."""


class FarLedger(Ledger):
    """Three nodes at no distance, until they are `placed`."""

    def __init__(self) -> None:
        self.ways_ms: dict[frozenset[str], float] = {}
        self.under_way: list[tuple[float, Any]] = []
        """What has been sent, and when it arrives."""
        self.proposed: set[tuple[str, int]] = set()
        """(proposer, question) of all values that were proposed."""
        super().__init__()
        self.change("n1", b"a")

    def placed(self, *ways_ms: float) -> None:
        """From now on messages take their time."""
        pairs = ("n1", "n2"), ("n1", "n3"), ("n2", "n3")
        self.ways_ms = dict(zip(map(frozenset, pairs), ways_ms, strict=True))

    def nearest_ms(self, node: str) -> float:
        """The round trip to the nearer one of the others."""
        return 2 * min(way_ms for pair, way_ms in self.ways_ms.items() if node in pair)

    def wait(self, id: int) -> Any:
        """The answer, as soon as time has brought it."""
        until_ms = self.now_ms + LIMIT_MS
        self.settle()
        while id not in self.answers:
            assert self.now_ms < until_ms, "nobody answers"
            arrivals = [due_ms for due_ms, _ in self.under_way]
            self.now_ms = max(self.now_ms, min([*self.dues().values(), *arrivals]))
            for name, due_ms in self.dues().items():
                if due_ms <= self.now_ms:
                    self.feed(name, Tick())
            self.settle()
        return self.answers[id]

    def dues(self) -> dict[NodeId, float]:
        """When each node wants to be woken."""
        kernels = [(each.name, each.kernel) for each in self.machines.values() if each.kernel]
        wanted = {name: kernel.deadline() for name, kernel in kernels}
        return {name: due_ms for name, due_ms in wanted.items() if due_ms is not None}

    def read(self, at: str) -> Read:
        """A client's read, from its question to its answer."""
        id, began_ms = self.next_id(), self.now_ms
        rounds, log_bytes = self.rounds_by(at), self.log_bytes()
        self.hear(at, StrongGet(STRONG_GET, id, 0, 0, LEDGER, b"k", b""))
        verdict, version, _ = told(self.wait(id))
        assert verdict is Verdict.READ
        spent = self.rounds_by(at) - rounds, self.log_bytes() - log_bytes
        return Read(version, self.now_ms - began_ms, *spent)

    def rounds_by(self, node: str) -> int:
        """In so many it has proposed a value."""
        return sum(proposer == node for proposer, _ in self.proposed)

    def log_bytes(self) -> int:
        """What all nodes have written."""
        engines = [machine.engine for machine in self.machines.values()]
        return sum(engine.figures().log_bytes for engine in engines if engine is not None)

    def _deliver(self) -> bool:
        for source, to, message in self.wires:
            if isinstance(message, AcceptRequest):
                self.proposed.add((str(source), message.id))
            way_ms = self.ways_ms.get(frozenset((str(source), str(to))), 0.0)
            self.under_way.append((self.now_ms + way_ms, (source, to, message)))
        self.wires = [wire for due_ms, wire in self.under_way if due_ms <= self.now_ms]
        self.under_way = [each for each in self.under_way if each[0] > self.now_ms]
        return super()._deliver()

    def _unlink(self, name: NodeId) -> None:
        self.under_way = [each for each in self.under_way if name not in each[1][:2]]
        super()._unlink(name)


def missed_by_n2() -> FarLedger:
    """The others have decided a change while one was down."""
    ledger = FarLedger()
    ledger.crash("n2")
    ledger.change("n1", b"b")
    ledger.start("n2")
    ledger.placed(*UNEQUAL)
    return ledger


@pytest.mark.parametrize("ways_ms", PLACES)
def test_a_read_is_one_round_trip_and_writes_nothing(ways_ms: tuple[float, ...]) -> None:
    ledger = FarLedger()
    ledger.placed(*ways_ms)
    for node in NODES:
        assert ledger.read(node) == Read(1, ledger.nearest_ms(node))


@pytest.mark.parametrize("ways_ms", [UNEQUAL, TWO_NEAR])
def test_nor_does_one_that_follows_a_change_at_once(ways_ms: tuple[float, ...]) -> None:
    """The third owner has perhaps not heard of the change."""
    ledger = FarLedger()
    ledger.placed(*ways_ms)
    for version, (proposer, reader) in enumerate(product(NODES, NODES), 2):
        assert told(ledger.wait(ledger.begin(proposer, b"b")))[1] == version
        assert ledger.read(reader)[:3] == (version, ledger.nearest_ms(reader), 0)


def test_who_has_missed_a_change_waits_for_the_others_to_agree() -> None:
    assert missed_by_n2().read("n2") == Read(2, 100.0)


def test_an_owner_that_is_down_or_slow_holds_up_nobody_else() -> None:
    ledger = FarLedger()
    ledger.placed(30.0, 250.0, 250.0)
    assert [ledger.read(node) for node in NODES] == [Read(1, 60.0), Read(1, 60.0), Read(1, 500.0)]
    ledger.crash("n3")
    assert [ledger.read(node) for node in NODES[:2]] == [Read(1, 60.0)] * 2


@pytest.mark.parametrize(("silent_ms", "took_ms"), [(0, 240), (1000, 180)])
def test_where_two_differ_and_the_third_is_silent_one_read_writes(
    silent_ms: float, took_ms: float
) -> None:
    """It waits for that one as long as the others took, unless it is known to be silent; then it
    takes a round of two round trips. From then on the two agree."""
    ledger = missed_by_n2()
    ledger.hold("n3", "n1")
    ledger.hold("n3", "n2")
    ledger.pass_ms(silent_ms)
    version, waited_ms, rounds, _ = ledger.read("n2")
    assert (version, rounds) == (2, 1)
    assert took_ms <= waited_ms <= took_ms + GRAIN_MS
    assert [ledger.read(node) for node in ("n2", "n1")] == [Read(2, 60.0)] * 2


def test_while_others_change_the_item_a_read_is_one_round_at_most() -> None:
    ledger = FarLedger()
    ledger.placed(30.0, 80.0, 80.0)
    changing, decided, rounds = ledger.begin("n1", b"b"), 1, 0
    for reader in ("n2", "n3") * 4:
        read = ledger.read(reader)
        assert read.version >= decided
        assert read.rounds <= 1
        assert read.took_ms <= 4 * ledger.nearest_ms(reader) + GRAIN_MS
        decided, rounds = read.version, rounds + read.rounds
        if changing in ledger.answers:
            decided = max(decided, told(ledger.answers[changing])[1])
            changing = ledger.begin("n1", b"b")
    assert 0 < rounds < 8


@pytest.mark.parametrize("ways_ms", PLACES)
def test_a_change_is_one_round_trip_for_who_made_the_last_one_and_else_two(
    ways_ms: tuple[float, ...],
) -> None:
    ledger = FarLedger()
    ledger.placed(*ways_ms)
    changes = (
        ("n1", 2, NO_VALUE, b"created"),
        ("n1", 1, 1, b"if it has version 1"),
        ("n2", 2, ANY_VERSION, b"whatever there is"),
        ("n2", 1, ANY_VERSION, None),
        ("n3", 2, NO_VALUE, b"created anew"),
    )
    for node, round_trips, expected, payload in changes:
        operation, began_ms = ledger.operation(), ledger.now_ms
        id = ledger.begin(node, payload, expected, operation, key=b"another")
        assert told(ledger.wait(id))[0] is Verdict.APPLIED
        assert ledger.now_ms - began_ms == round_trips * ledger.nearest_ms(node)
        ledger.pass_ms(max(ways_ms))
