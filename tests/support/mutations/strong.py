"""Mutations of strong tables, detected by `StrongScenario`."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from dynamo.component import OnDurable
from dynamo.kernel import kernel
from dynamo.messages.strong import PrepareRequest
from dynamo.model.cluster_time import ClusterTime
from dynamo.model.keys import partition_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.records.record import RetryWindow
from dynamo.replica.replica import PAGE_ITEMS_MAX, Replica
from dynamo.strong import acceptor_store, proposers, service
from dynamo.strong.acceptor import INITIAL_ACCEPTOR, NO_BALLOT, Acceptor, Ballot
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.ballot_round import ReadRound, VoterSet, WriteRound
from dynamo.strong.catch_up import RegisterCatchUp
from dynamo.strong.chain import VersionChain
from dynamo.strong.outbox import send_acceptances, send_promises
from dynamo.strong.promises import Promises
from dynamo.strong.register import (
    ANY_VERSION,
    ChangeOutcome,
    Register,
    RegisterChange,
    apply_expiry,
    decide,
)
from dynamo.strong.requests import StrongRequest, read, split_puts
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.runner.strong_scenario import TABLES
from mutations.mutation import FREQUENT_CHECKPOINTS, Mutation


def _accept_anything(self: Acceptor, ballot: Ballot, value: bytes, next_counter: int) -> Acceptor:
    return Acceptor(Ballot(ballot.epoch, next_counter, ballot.proposer), ballot, value)


def _trust_first_response(
    self: ReadRound, node: Any, accepted: Ballot, value: bytes | None
) -> bytes:
    return self._values[accepted] if value is None else value


def _vote_before_sync(self: AcceptorStore, source: Any, message: Any, now: Any) -> list[Any]:
    refused = self._accept(source, message, now, None)
    return self._acknowledge(source, [message], 0.0) if refused is None else refused


_on_accept_batch = AcceptorStore._on_accept_batch


def _vote_batch_before_sync(self: AcceptorStore, source: Any, message: Any, now: Any) -> list[Any]:
    self._respond_after_sync = lambda answer: answer.then(0.0)
    try:
        return _on_accept_batch(self, source, message, now)
    finally:
        del self._respond_after_sync


def _acknowledge_whole_batch(self: AcceptorStore, source: Any, message: Any, now: Any) -> list[Any]:
    _on_accept_batch(self, source, message, now)
    ids = [request[1] for request in message.requests]
    return list(self._respond_after_sync(OnDurable(lambda _: send_acceptances(source, ids))))


def _promise_first_only(self: AcceptorStore, source: Any, message: Any, now: Any) -> list[Any]:
    first, *others = [PrepareRequest(*raw) for raw in message.requests]
    reports = [self._build_promise(each, self.held(each.key)) for each in others]
    return [*self._prepare(source, [first]), *send_promises(source, reports)]


def _send_first_value(to: Any, promises: list[Any]) -> list[Any]:
    return send_promises(to, [promises[0]._replace(id=each.id) for each in promises])


def _ignore_versions(put: Any, source: Any, batch: Any, now: Any) -> list[Any]:
    writes = tuple((*write[:2], ANY_VERSION, *write[3:]) for write in batch.writes)
    return split_puts(put, source, batch._replace(writes=writes), now)


_read = AcceptorStore._read


def _damaged_is_none(self: AcceptorStore, key: ItemKey) -> Acceptor:
    return _read(self, key) or INITIAL_ACCEPTOR


def _first_side(self: VoterSet, nodes: Any) -> bool:
    return self.is_old_quorum(nodes)


def _records_only(
    self: Replica, partition: PartitionId, after: ItemKey
) -> list[tuple[ItemKey, bytes]]:
    first, until = partition_bounds(partition)
    return self._store.scan(after or first, until, PAGE_ITEMS_MAX)


_decide = decide


def _decide_without_deduplication(
    register: Register, change: RegisterChange, window: RetryWindow, **options: bool
) -> tuple[Register, ChangeOutcome]:
    return _decide(register._replace(outcomes=(), receipts=b"", floor=0), change, window, **options)


_promised = WriteRound.promised


def _assume_decided(
    self: WriteRound, node: NodeId, accepted: Ballot, value: bytes, *, voted: bool = True
) -> bool:
    is_quorum = _promised(self, node, accepted, value, voted=voted)
    if is_quorum:
        self.decided = self._newest
    return is_quorum


_expired: list[Register] = []


def _expire_locally(register: Register, wall_ms: Callable[[], int]) -> Register:
    _expired[:] = [] if apply_expiry(register, wall_ms) is register else [register]
    return register


def _read_local_expiry(request: StrongRequest, register: Register) -> ChangeOutcome:
    return read(request, Register() if _expired else register)


_SMALL = ScenarioConfig(tables=TABLES, keys=4, nodes=3, spares=0, gap_ms=5.0, tracks=4)
_ONE_REPLICA = _SMALL._replace(tables=(replace(TABLES[0], n=1, r=1, w=1),))
"""No second acceptor hides a lost vote."""
_MOVES = _ONE_REPLICA._replace(spares=2, keys=6, kinds=("join", "leave", "delay"))
CORRUPTION = _SMALL._replace(
    kinds=("damaged value", "damaged value", "crash", "partition", "delay", "slow disk")
)
NEW_ITEMS = _SMALL._replace(keys=12, tracks=6, kinds=("delay", "reordering"))
BATCHES = _SMALL._replace(keys=6, strong_batches=0.7, kinds=("delay", "reordering"))
_LOSSES = _SMALL._replace(kinds=("lost disk", "delay", "partition", "pause"))

MUTATIONS: dict[str, Mutation] = {
    "acceptor ignores its promise": Mutation(
        "Two changes get the same version.",
        ((Acceptor, "accept", _accept_anything),),
        seed=1,
    ),
    "read trusts one acceptor": Mutation(
        "A read returns a stale value.",
        ((ReadRound, "record_response", _trust_first_response),),
    ),
    "vote sent before fsync": Mutation(
        "Power fails, and an owner forgets what it voted for.",
        ((AcceptorStore, "_on_accept", _vote_before_sync),),
        _ONE_REPLICA._replace(kinds=("crash", "slow disk")),
        seed=3,
    ),
    "strong retry is not deduplicated": Mutation(
        "A retry after a lost response changes the item twice.",
        ((proposers, "decide", _decide_without_deduplication),),
        seed=1,
    ),
    "joint consensus ignores the new owners": Mutation(
        "During a ring change, the old owners decide alone.",
        ((VoterSet, "is_quorum", _first_side),),
        _MOVES,
    ),
    "partition copy omits registers": Mutation(
        "New owners lack earlier decisions.",
        ((Replica, "_rows", _records_only),),
        _MOVES,
        seed=7,
    ),
    "anti-entropy omits registers": Mutation(
        "An owner that missed a write never gets it.",
        ((RegisterCatchUp, "is_newer", lambda *_: False),),
        _SMALL._replace(keys=12, tracks=1, kinds=("partition",), limit_ms=40_000.0),
    ),
    "corrupt register treated as absent": Mutation(
        "An owner votes although it has lost its earlier votes.",
        (
            (AcceptorStore, "_read", _damaged_is_none),
            (AcceptorStore, "_promise_in_memory", lambda *_: False),  # it would reread the register
        ),
        _SMALL._replace(
            keys=8,
            tracks=6,
            kinds=("damaged value", "flapping", "loss"),
            options=FREQUENT_CHECKPOINTS,
        ),
    ),
    "accepted value assumed decided": Mutation(
        "A version stays on one disk, so streams may miss it.",
        ((WriteRound, "promised", _assume_decided),),
        _SMALL._replace(keys=2, watchers=2, kinds=("flapping", "delay"), tracks=6),
        seed=1,
    ),
    "missing version assumed delivered": Mutation(
        "A stream skips a version that a stale owner lacks.",
        ((VersionChain, "_precedes_cursor", lambda *_: True),),
        _SMALL._replace(keys=2, watchers=4, kinds=("flapping",), tracks=2),
    ),
    "rebuilding node votes": Mutation(
        "An owner that lost its disk reports that it accepted nothing.",
        ((AcceptorStore, "_find_abstention", lambda *_: ""),),
        _LOSSES,
        seed=3,
    ),
    "expiry without consensus": Mutation(
        "One reader sees a lock as free, and the next sees it held.",
        (
            (service, "apply_expiry", _expire_locally),
            (service, "read", _read_local_expiry),
            (ClusterTime, "earliest_ms", lambda _, wall_ms: wall_ms),
        ),
        _SMALL._replace(kinds=("clock skew",)),
    ),
    "promise in memory is ignored": Mutation(
        "Two proposers both create an item.",
        ((Promises, "of_absent", lambda *_: NO_BALLOT),),
        NEW_ITEMS,
        seed=10,
    ),
    "batch acknowledged before fsync": Mutation(
        "Power fails, and an owner forgets the values of a batch.",
        ((AcceptorStore, "_on_accept_batch", _vote_batch_before_sync),),
        _ONE_REPLICA._replace(strong_batches=0.7, kinds=("crash", "slow disk")),
        seed=13,
    ),
    "batch acknowledges its rejected items": Mutation(
        "A value is decided although a majority has promised a higher ballot.",
        ((AcceptorStore, "_on_accept_batch", _acknowledge_whole_batch),),
        BATCHES,
    ),
    "batch promises only its first item": Mutation(
        "An earlier round still completes, and its change is lost.",
        ((AcceptorStore, "_on_prepare_batch", _promise_first_only),),
        BATCHES,
        seed=1,
    ),
    "batch mixes up its promises": Mutation(
        "An item takes the value of another.",
        ((acceptor_store, "send_promises", _send_first_value),),
        BATCHES,
    ),
    "batch drops its conditions": Mutation(
        "A conditional write replaces another version.",
        ((kernel, "split_puts", _ignore_versions),),
        BATCHES,
    ),
}
