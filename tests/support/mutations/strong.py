"""Planted bugs of strong tables: each breaks the order that their clients rely on.

Patched and searched for as those of `mutations.catalog`, in runs of `strong_scenario`.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import OnDurable
from dynamo.model.keys import partition_bounds, register_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.records.record import RetryWindow
from dynamo.replica.replica import PAGE_ITEMS_MAX, Replica
from dynamo.strong import proposers
from dynamo.strong import register as registers
from dynamo.strong import service as strong
from dynamo.strong.acceptor import UNTOUCHED, Acceptor, Ballot
from dynamo.strong.acceptor_store import Acceptors
from dynamo.strong.ballot_round import ReadRound, Round, VoterSet
from dynamo.strong.chain import Chain
from dynamo.strong.register import Change, Decided, Register, lived_out
from dynamo.strong.requests import read
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.runner.strong_scenario import TABLES
from dynamo.util.clock_skew import ClockSkew
from mutations.mutation import Mutation


def _accept_anything(self: Acceptor, ballot: Ballot, value: bytes, next_counter: int) -> Acceptor:
    return Acceptor(Ballot(ballot.epoch, next_counter, ballot.proposer), ballot, value)


def _believe_the_first(self: ReadRound, node: Any, accepted: Ballot, value: bytes | None) -> bytes:
    return self._values[accepted] if value is None else value


def _say_at_once(
    self: Acceptors, key: ItemKey, after: Acceptor, answer: OnDurable, *, is_change: bool
) -> list[Any]:
    self._store.put(register_key(key), after.encoded(), None)
    return answer.then(0.0)


def _vote_always(
    self: Acceptors, source: Any, message: Any, epoch: int, *, writes: bool = True
) -> tuple[Acceptor, list[Any]]:
    return self.held(message.key), []


_read = Acceptors._read


def _damaged_is_none(self: Acceptors, key: ItemKey) -> Acceptor:
    return _read(self, key) or UNTOUCHED


def _first_side(self: VoterSet, nodes: Any) -> bool:
    side = self._sides[0]
    return 2 * sum(node in nodes for node in side) > len(side)


def _records_only(
    self: Replica, partition: PartitionId, after: ItemKey
) -> list[tuple[ItemKey, bytes]]:
    first, until = partition_bounds(partition)
    return self._store.scan(after or first, until, PAGE_ITEMS_MAX)


_decide = registers.decide


def _decide_anew(
    register: Register, change: Change, window: RetryWindow
) -> tuple[Register, Decided]:
    return _decide(register._replace(fates=(), floor=0), change, window)


_promised = Round.promised


def _decided_anyway(
    self: Round, node: NodeId, accepted: Ballot, value: bytes, *, voted: bool = True
) -> bool:
    is_enough = _promised(self, node, accepted, value, voted=voted)
    if is_enough:
        self.decided = self._newest
    return is_enough


_ended: list[Register] = []


def _look_alone(register: Register, wall_ms: Callable[[], int]) -> Register:
    _ended[:] = [] if lived_out(register, wall_ms) is register else [register]
    return register


def _tell_alone(version: int, payload: bytes | None) -> Decided:
    return read(0, None) if _ended else read(version, payload)


_SMALL = ScenarioConfig(tables=TABLES, keys=4, nodes=3, spares=0, gap_ms=5.0, tracks=4)
_CRASHES = _SMALL._replace(kinds=("crash", "slow disk", "partition"))
_CHANGES = ScenarioConfig(
    tables=TABLES,
    keys=4,
    nodes=3,
    gap_ms=10.0,
    tracks=4,
    kinds=("join", "leave", "weight", "partition"),
)
_MOVES = _CHANGES._replace(kinds=("lost disk", "lost disk", "weight", "join"), gap_ms=5.0)
"""So much is copied that soon no owner is left that has voted."""
DAMAGES = _SMALL._replace(
    kinds=("damaged value", "damaged value", "crash", "partition", "delay", "slow disk")
)
_LOSSES = _SMALL._replace(kinds=("lost disk", "delay", "partition", "pause"))

BUGS: dict[str, Mutation] = {
    "a promise is forgotten": Mutation(
        "An owner takes a value that it had promised to refuse: two changes take one place.",
        ((Acceptor, "accept", _accept_anything),),
        seed=1,
    ),
    "one owner is believed": Mutation(
        "A read shows what one owner has, who may not have heard of the last change.",
        ((ReadRound, "shown", _believe_the_first),),
    ),
    "a vote before the disk has it": Mutation(
        "Power fails, and an owner forgets what it voted for.",
        ((Acceptors, "_keep", _say_at_once),),
        _CRASHES,
        seed=10,
    ),
    "a retry is a new change": Mutation(
        "A client that asks again, because an answer was lost, changes the item twice.",
        ((proposers, "decide", _decide_anew),),
        seed=1,
    ),
    "one side decides while a partition moves": Mutation(
        "The owners before a change of the ring decide without those after it.",
        ((VoterSet, "is_enough", _first_side),),
        _CHANGES,
        seed=15,
    ),
    "a move leaves the registers behind": Mutation(
        "New owners know nothing of what was decided before they came.",
        ((Replica, "_rows", _records_only),),
        _MOVES,
        seed=4,
    ),
    "a damaged register is taken for none": Mutation(
        "An owner votes again before it knows what came of the item it had voted for.",
        ((Acceptors, "_read", _damaged_is_none),),
        DAMAGES,
        seed=10,
    ),
    "what one owner has accepted is not sent along": Mutation(
        "A version that others then build on is on one disk; who follows the table may miss it.",
        ((Round, "promised", _decided_anyway),),
        seed=3,
    ),
    "what the others lack was told before": Mutation(
        "An owner that is behind shows no version, and so it is passed over.",
        ((Chain, "_was_told", lambda *_: True),),
    ),
    "a lost disk votes before it has copied": Mutation(
        "An owner that has forgotten what it voted for says that there was nothing.",
        ((Acceptors, "_voting", _vote_always),),
        _LOSSES,
        seed=3,
    ),
    "a value has ended for one node only": Mutation(
        "Who reads is told that a lock is free, and the next reader who holds it.",
        (
            (strong, "lived_out", _look_alone),
            (strong, "read", _tell_alone),
            (ClockSkew, "earliest_ms", lambda _, wall_ms: wall_ms),
        ),
        seed=5,
    ),
}
