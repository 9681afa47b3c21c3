"""An owner's side of the reads that clients send straight to a majority.

Invariant: an owner reports a ballot only if it is the last that it has accepted itself, that is
durable, and the request is from its own base epoch. Equal ballots from a majority are therefore a
linearizable read, as in `ballot_round.ReadRound`.

It has no vote on an item that it has only copied, that is corrupt or awaits a sync, or whose value
has expired, because that must be decided first. No item waits for the disk to sync another.

A direct read counts against the rate limits of each owner that it asks, and is absent from the
coordinators' latency metrics.

See design/requests.md#strong-reads.
"""

from collections.abc import Callable
from typing import Any, Final

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.register_reads import BALLOTS, REGISTER_VOTES, RegisterGets, RegisterVotes
from dynamo.metrics import Metrics
from dynamo.model.keys import partition_of_key, register_key, table_of_key
from dynamo.model.rewinds import NO_REWINDS
from dynamo.model.types import Instant, ItemKey, PartitionId
from dynamo.ports import BEHIND, RecordStore
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.acceptor_store import AcceptorView
from dynamo.strong.formats import UNPACK_ERRORS, StoredVote, unpack_value, unpack_vote
from dynamo.util.tuples import new_tuple

_Vote = tuple[Any, int, bytes | None, int]
"""The ballot, or None without a vote; and the value's version, payload and expiry time."""
_NO_VOTE: Final[_Vote] = None, 0, None, 0
_ABSENT: Final[_Vote] = tuple(NO_BALLOT), 0, None, 0


class DirectReads(Component):
    def __init__(
        self,
        state: AcceptorView,
        store: RecordStore,
        metrics: Metrics,
        *,
        abstains: Callable[[PartitionId], str],
        damaged: list[ItemKey],
        expiry_clock_ms: Callable[[], int],
    ) -> None:
        """`abstains` and `damaged` are those of the `AcceptorStore`."""
        self._state, self._epoch = state, state.rings.epoch
        self._store, self._metrics = store, metrics
        self._abstains, self._damaged, self._expiry_clock_ms = abstains, damaged, expiry_clock_ms

    def handlers(self) -> dict[type[Any], Handler]:
        return {RegisterGets: self._on_gets}

    def _on_gets(self, source: Source, message: RegisterGets, now: Instant) -> list[Effect]:
        return [new_tuple(Send, (source, self.read(message)))]

    def read(self, message: RegisterGets) -> RegisterVotes | ReplicaRefused:
        """Return this owner's votes, if it shares the reader's ring."""
        state, table = self._state, table_of_key(message.keys[0])
        if not self._epoch <= message.epoch <= state.epoch or table not in state.tables:
            return ReplicaRefused(REPLICA_REFUSED, message.id, BEHIND)
        votes = self.read_votes(message, self._store, self._expiry_clock_ms, self._damaged)
        if len(message.keys) == 1:
            self._metrics.replica_get_ok.count_instant()
        else:
            self._metrics.replica_get_ok.observe(0.0, len(votes.ballots))
        return votes

    def read_votes(
        self,
        message: RegisterGets,
        store: RecordStore,
        expiry_clock_ms: Callable[[], int],
        damaged: list[ItemKey],
    ) -> RegisterVotes:
        """Return this owner's votes. Another thread passes its own store, clock and list.

        It stops by the size of the records, so that all owners stop at about the same item.
        """
        table, wants_values, size = message.keys[0][2:6], message.wanted != BALLOTS, 0
        votes: list[_Vote] = []
        for key in message.keys:
            vote, store_key = _NO_VOTE, register_key(key)
            try:
                is_voter = key[2:6] == table and not self._abstains(partition_of_key(key))
                if not is_voter or not store.is_durable(store_key):
                    pass
                elif (record := store.get(store_key)) is None:
                    vote = _ABSENT
                elif (held := unpack_vote(record)).is_vote:
                    size += len(record)
                    if wants_values and held.value:
                        vote = _read_value(held, expiry_clock_ms)
                    else:
                        vote = held.accepted, 0, None, 0
            except (CorruptData, *UNPACK_ERRORS):
                damaged.append(store_key)
            votes.append(vote)
            if size > BYTES_AT_ONCE_TARGET:
                break
        ballots, changes, payloads, expiries = zip(*votes)  # noqa: B905, all have four fields
        if not wants_values:
            changes = payloads = expiries = ()
        elif (rewinds := self._state.rewinds) is not NO_REWINDS:
            floors = zip(changes, map(rewinds.find_floor, message.keys), strict=False)
            changes = tuple([count and max(count, floor) for count, floor in floors])
        fields = REGISTER_VOTES, message.id, ballots, changes, payloads, expiries
        return new_tuple(RegisterVotes, fields)


def _read_value(held: StoredVote, expiry_clock_ms: Callable[[], int]) -> _Vote:
    register = unpack_value(held.value)
    expires_ms = 0 if register.payload is None else register.expires_ms
    if expires_ms and expiry_clock_ms() >= expires_ms:
        return None, 0, None, expires_ms
    return held.accepted, register.changes, register.payload, expires_ms
