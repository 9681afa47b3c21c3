"""An owner's side of the reads that clients send straight to a majority (decision 129).

Invariant: an owner reports a ballot only if it is the last that it has accepted itself, that is
durable, and the request is from its own base epoch. Equal ballots from a majority are therefore a
linearizable read, as in `ballot_round.ReadRound`.

It has no vote on an item that it has only copied, that is corrupt or awaits a sync, or whose value
has expired, because that must be decided first. No item waits for the disk to sync another.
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
from dynamo.strong.formats import UNPACK_ERRORS, unpack_value, unpack_vote
from dynamo.util.tuples import new_tuple

_NO_BALLOT: Final = tuple(NO_BALLOT)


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
        abstains, table = self._abstains, message.keys[0][2:6]
        wants_values, size = message.wanted != BALLOTS, 0
        ballots: list[Any] = []
        changes: list[int] = []
        payloads: list[bytes | None] = []
        expiries: list[int] = []
        for key in message.keys:
            ballot: Any = None
            payload: bytes | None = None
            count, expires_ms, store_key = 0, 0, register_key(key)
            try:
                is_voter = key[2:6] == table and not abstains(partition_of_key(key))
                if not is_voter or not store.is_durable(store_key):
                    pass
                elif (record := store.get(store_key)) is None:
                    ballot = _NO_BALLOT
                elif (held := unpack_vote(record)).is_vote:
                    size += len(record)
                    if wants_values and held.value:
                        register = unpack_value(held.value)
                        expires_ms = 0 if register.payload is None else register.expires_ms
                        if not expires_ms or expiry_clock_ms() < expires_ms:
                            ballot = held.accepted
                            count, payload = register.changes, register.payload
                    else:
                        ballot = held.accepted
            except (CorruptData, *UNPACK_ERRORS):
                damaged.append(store_key)
            ballots.append(ballot)
            if wants_values:
                changes.append(count)
                payloads.append(payload)
                expiries.append(expires_ms)
            if size > BYTES_AT_ONCE_TARGET:
                break
        if (rewinds := self._state.rewinds) is not NO_REWINDS:
            floor = rewinds.find_floor(table_of_key(message.keys[0]))
            changes = [count and max(count, floor) for count in changes]
        values = tuple(changes), tuple(payloads), tuple(expiries)
        return new_tuple(RegisterVotes, (REGISTER_VOTES, message.id, tuple(ballots), *values))
