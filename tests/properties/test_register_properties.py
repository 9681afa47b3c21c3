"""CASPaxos is safe under random message loss, duplication and reordering."""

from collections.abc import Callable
from functools import partial
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.types import NodeId
from dynamo.records.record import RetryWindow, operation_id
from dynamo.strong.acceptor import INITIAL_ACCEPTOR, NO_BALLOT, Acceptor, Ballot
from dynamo.strong.ballot_round import VoterSet, WriteRound
from dynamo.strong.register import (
    ANY_VERSION,
    RegisterChange,
    Verdict,
    decide,
    decode_register,
    encode_register,
    list_puts,
)

WINDOW = RetryWindow(operations_max=400, retry_window_ms=10_000)
STEPS, BEGIN, LOST = 400, 0.03, 0.05


class Proposer:
    """Retries each operation until it is decided, then starts the next."""

    def __init__(self, number: int, world: World) -> None:
        self.name, self.world = f"p{number}", world
        self.counter = self.done = 0
        self.number = number
        self.round: WriteRound | None = None
        self.prepared: tuple[int, bytes] | None = None
        self.proposing = False
        self.version = 0

    def begin(self) -> None:
        """Start a round, skipping the prepare phase if the ballot is already promised."""
        if self.prepared is not None:
            counter, value = self.prepared
            self.round = WriteRound(self.world.voter_set, Ballot(1, counter, self.name))
            self.prepared = None
            self.propose(value)
            return
        self.counter = self.world.highest + 1
        self.round = WriteRound(self.world.voter_set, Ballot(1, self.counter, self.name))
        self.proposing = False
        self.world.broadcast(self, self.round.ballot, None, 0)

    def propose(self, value: bytes) -> None:
        assert self.round is not None
        operation = operation_id(self.done + 1 << 16, self.number, self.done)
        change = RegisterChange(operation, ANY_VERSION, b"")
        register, outcome = decide(decode_register(value), change, WINDOW)
        assert outcome.verdict is Verdict.APPLIED
        self.version, self.proposing = outcome.version, True
        self.counter += 1
        self.round.propose(self.counter)
        self.round.value = encode_register(register)
        self.world.broadcast(self, self.round.ballot, self.round.value, self.counter)

    def on_response(
        self, node: NodeId, ballot: Ballot, proposed: bool, state: Acceptor | None
    ) -> None:
        if self.round is None or ballot != self.round.ballot or proposed != self.proposing:
            return
        if state is None:
            self.round.refused(node, "outbid")
        elif not proposed:
            if self.round.promised(node, state.accepted, state.value):
                self.propose(self.round.value)
        elif self.round.accepted(node):
            self.world.decided(self.version, self.number, self.done, self.round)
            self.prepared = (self.counter, self.round.value)
            self.done += 1
            self.round = None


class World:
    def __init__(self, owners: int, proposers: int, forgetful: bool) -> None:
        nodes = tuple(NodeId(f"n{number}") for number in range(owners))
        self.voter_set = VoterSet([nodes])
        self.acceptors = dict.fromkeys(nodes, INITIAL_ACCEPTOR)
        self.proposers = [Proposer(number, self) for number in range(proposers)]
        self.in_flight: list[Callable[[], None]] = []
        self.versions: dict[int, tuple[int, int]] = {}
        self.highest = self.most = 0
        self.forgetful = forgetful

    def broadcast(
        self, proposer: Proposer, ballot: Ballot, value: bytes | None, counter: int
    ) -> None:
        self.highest = max(self.highest, ballot.counter, counter)

        def arrive(node: NodeId) -> None:
            state = self.acceptors[node]
            if self.forgetful:
                state = state._replace(promised=NO_BALLOT)
            after = state.promise(ballot) if value is None else state.accept(ballot, value, counter)
            self.acceptors[node] = after or state
            answer = partial(proposer.on_response, node, ballot, value is not None, after)
            self.in_flight.append(answer)

        self.in_flight += [partial(arrive, node) for node in self.acceptors]

    def decided(self, version: int, proposer: int, operation: int, won: WriteRound) -> None:
        """Assert that versions are unique and that the value includes all earlier decisions."""
        assert self.versions.setdefault(version, (proposer, operation)) == (proposer, operation)
        register = decode_register(won.value)
        known = {number for _, number in list_puts(register)}
        assert {number for number in self.versions if number <= register.changes} <= known
        self.most = max(self.most, register.changes)


def run(seed: int, owners: int, proposers: int, *, forgetful: bool = False) -> int:
    """How many changes were decided."""
    rng, world = Random(seed), World(owners, proposers, forgetful)
    for _ in range(STEPS):
        if not world.in_flight or rng.random() < BEGIN:
            rng.choice(world.proposers).begin()
            continue
        at = rng.randrange(len(world.in_flight))
        arrives = world.in_flight.pop(at) if rng.random() < 0.9 else world.in_flight[at]
        if rng.random() > LOST:
            arrives()
    return world.most


@given(st.integers(0, 1 << 32), st.sampled_from((3, 4, 5)), st.integers(1, 3))
def test_changes_apply_exactly_once(seed: int, owners: int, proposers: int) -> None:
    run(seed, owners, proposers)


def test_proposers_make_progress() -> None:
    assert min(run(seed, 3, 1) for seed in range(5)) > 10
    assert max(run(seed, 3, 3) for seed in range(5)) > 5


def test_model_detects_forgotten_promises() -> None:
    def is_found(seed: int) -> bool:
        try:
            run(seed, 3, 3, forgetful=True)
        except AssertionError:
            return True
        return False

    assert any(is_found(seed) for seed in range(50))
