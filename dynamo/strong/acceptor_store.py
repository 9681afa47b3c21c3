"""The acceptor role for strong tables. Every response waits until its state is durable.

A vote must never be forgotten or cast twice, so an owner abstains if:

  - the request is from another ring epoch, which has its own voter set;
  - its incarnation has no vote yet: it lost its promises with its disk, and an old round may
    still complete until the other owners have an epoch that names the new incarnation;
  - it has not finished copying the partition;
  - it syncs only at intervals, so a power loss could erase votes within one incarnation. An
    in-memory node may vote, because each of its boots is a new incarnation.

Each acknowledged value has its own log entry, from which `chain` recovers old versions. A register
copied from another owner is reported to proposers but is not a vote for reads.

For a corrupt register the owner refuses reads and prepares. It still knows the *fence*, a ballot
above all its promises, and may accept a value at or above it. That repairs the register, provided a
majority of the other owners completed the prepare phase.
"""

from bisect import bisect_right
from collections.abc import Callable
from typing import Any

import msgpack

from dynamo.component import Component, Decision, Handler, OnDurable
from dynamo.errors import CorruptData
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.registry import Message
from dynamo.messages.strong import (
    ACCEPTED,
    ACCEPTOR_STATE_RESPONSE,
    BALLOT_REJECTED,
    Accepted,
    AcceptorStateRequest,
    AcceptorStateResponse,
    AcceptRequest,
    BallotRejected,
    PrepareRequest,
)
from dynamo.messages.versions import (
    REPLICA_VERSIONS_RESPONSE,
    LinkFields,
    ReplicaVersionsRequest,
    ReplicaVersionsResponse,
)
from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.types import Actor, Instant, ItemKey, PartitionId
from dynamo.ports import BARRIER, BEHIND, COPIED, CORRUPT, RecordStore
from dynamo.strong.acceptor import INITIAL_ACCEPTOR, NO_BALLOT, Acceptor, Ballot
from dynamo.strong.chain import build_link

FENCE = "fence of promises"
"""Metadata name of (epoch, counter), which exceeds every promised ballot."""
FENCE_STEP = 1000
"""Raising it writes the fence less often; lowering it makes repairs skip fewer ballots."""
ONLY_COPIED = "has copied it, and not voted for it"
LINKS_BYTES_MAX = 1 << 20
"""Bytes of old versions per response, exceeded only to make progress. Raising it lengthens event
loop pauses; lowering it makes lagging consumers send more requests."""


class AcceptorStore(Component):
    # Read-only. From protocol 10, an export uses it to read expiry times.

    def __init__(
        self,
        epoch: int,
        actor: Actor,
        store: RecordStore,
        abstains: Callable[[PartitionId], str],
        damaged: list[ItemKey],
    ) -> None:
        """`abstains` returns why this node cannot vote in a partition, or an empty string. Corrupt
        register keys are appended to `damaged` for repair."""
        self._epoch, self._actor, self._store, self.abstains = epoch, actor, store, abstains
        self._damaged = damaged
        self._unsynced: dict[ItemKey, Ballot] = {}
        """Each item's last accepted ballot, until it is durable."""
        fence = store.get_meta(FENCE)
        since, counter = msgpack.unpackb(fence) if fence else (0, 0)
        self._fence = Ballot(since, counter, "")

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            PrepareRequest: self._on_prepare,
            AcceptRequest: self._on_accept,
            AcceptorStateRequest: self._on_read,
            ReplicaVersionsRequest: self._on_versions,
        }

    def held(self, key: ItemKey) -> Acceptor:
        """Return the newest state, durable or not. A corrupt register has promised the fence."""
        return self._read(key) or Acceptor(self._fence)

    def copy(self, key: ItemKey, data: bytes) -> bool:
        """Merge a register from a partition copy, and return whether it was newer."""
        state = self._read(key)
        if state is None:
            return False  # the corrupt state may have been newer
        after = state.copied(Acceptor.decoded(data))
        if after is not state:
            self._store.put(register_key(key), after.encoded(), COPIED)
        return after is not state

    def _read(self, key: ItemKey) -> Acceptor | None:
        """Return the stored state, or None if it is corrupt."""
        store_key = register_key(key)
        try:
            data = self._store.get(store_key)
            return INITIAL_ACCEPTOR if data is None else Acceptor.decoded(data)
        except CorruptData:
            self._damaged.append(store_key)
            return None

    def _on_prepare(self, source: Source, message: PrepareRequest, now: Instant) -> list[Decision]:
        ballot = Ballot(*message.ballot)
        state, refused = self._load_if_voter(source, message, ballot.epoch)
        if state is None:
            return refused
        after = state.promise(ballot)
        if after is None:
            return self._reject_ballot(source, message.id, state)
        response = AcceptorStateResponse(
            ACCEPTOR_STATE_RESPONSE, message.id, state.accepted[:], state.value, state.is_vote
        )
        return self._keep(
            message.key, after, _send_when_durable(Send(source, response)), is_change=False
        )

    def _on_accept(self, source: Source, message: AcceptRequest, now: Instant) -> list[Decision]:
        ballot = Ballot(*message.ballot)
        state, refused = self._load_if_voter(source, message, ballot.epoch)
        if state is None:
            return refused
        after = state.accept(ballot, message.value, message.next_counter)
        if after is None:
            return self._reject_ballot(source, message.id, state)
        self._unsynced[message.key] = ballot
        on_durable = OnDurable(lambda _: self._acknowledge(source, message.id, message.key, ballot))
        return self._keep(message.key, after, on_durable, is_change=True)

    def _acknowledge(self, source: Source, id: int, key: ItemKey, ballot: Ballot) -> list[Decision]:
        """Acknowledge a durable value, unless another replaced it before the sync."""
        if self._unsynced.get(key) != ballot:
            return self._reject_ballot(source, id, self.held(key))
        del self._unsynced[key]
        return _reply(source, Accepted(ACCEPTED, id))

    def _on_read(
        self, source: Source, message: AcceptorStateRequest, now: Instant
    ) -> list[Decision]:
        state, refused = self._load_if_voter(source, message, message.epoch, writes=False)
        if state is None:
            return refused
        if not state.is_vote:
            return _reply(source, ReplicaRefused(REPLICA_REFUSED, message.id, ONLY_COPIED))
        value = None if state.accepted == message.known else state.value
        answer = Send(
            source,
            AcceptorStateResponse(ACCEPTOR_STATE_RESPONSE, message.id, state.accepted[:], value),
        )
        return self._once_durable(message.key, _send_when_durable(answer), now)

    def _on_versions(
        self, source: Source, message: ReplicaVersionsRequest, now: Instant
    ) -> list[Decision]:
        state, _ = self._load_if_voter(source, message, message.epoch, writes=False)
        state = state or Acceptor()
        held = state.accepted if state.is_vote else NO_BALLOT
        promised = max(state.promised, Ballot(self._epoch, 0, ""))  # older epochs are rejected
        on_durable = OnDurable(
            lambda _: _reply(source, self._read_versions(message, held, promised))
        )
        return self._once_durable(message.key, on_durable, now)

    def _read_versions(
        self, message: ReplicaVersionsRequest, held: Ballot, promised: Ballot
    ) -> ReplicaVersionsResponse:
        """Return the values accepted here in order, even if this node is no longer an owner.

        A truncated response ends with a base above `known`, so the consumer makes progress.
        """
        same_actor = not message.actor or message.actor == self._actor
        store_key, known = register_key(message.key), Ballot(*message.known)
        records, reaches = self._store.written(store_key, message.position if same_actor else 0)
        if known > NO_BALLOT:  # a known ballot takes precedence over the cursor
            records = self._store.written(store_key, 0).records
        links: list[LinkFields] = []
        truncated, size = False, 0
        for record in records[bisect_right(records, known, key=_accepted_under) :]:
            if truncated := size > LINKS_BYTES_MAX and links[-1][-1] > known:
                break
            state = Acceptor.decoded(record)
            if state.is_vote:  # copies cannot be recovered from the log after a restart
                links.append(build_link(state))
                size += len(state.value)
        return ReplicaVersionsResponse(
            REPLICA_VERSIONS_RESPONSE,
            message.id,
            held[:],
            promised[:],
            tuple(links),
            same_actor and reaches,
            truncated,
        )

    def _once_durable(self, key: ItemKey, answer: OnDurable, now: Instant) -> list[Decision]:
        if self._store.is_durable(register_key(key)):
            return list(answer.then(now.monotonic_ms))
        self._store.put_meta(BARRIER, b"", answer)
        return []

    def _load_if_voter(
        self,
        source: Source,
        message: PrepareRequest | AcceptRequest | AcceptorStateRequest | ReplicaVersionsRequest,
        epoch: int,
        *,
        writes: bool = True,
    ) -> tuple[Acceptor | None, list[Decision]]:
        """Return (state, []) if this node may vote, or (None, refusal)."""
        cause = BEHIND if epoch != self._epoch else self.abstains(partition_of_key(message.key))
        if not cause and writes:
            cause = self._store.refusal() or ""
        if not cause:
            state = self._read(message.key)
            if state is None and type(message) is AcceptRequest:
                state = Acceptor(self._fence)
            if state is not None:
                return state, []
            cause = CORRUPT
        return None, _reply(source, ReplicaRefused(REPLICA_REFUSED, message.id, cause))

    def _reject_ballot(self, source: Source, id: int, state: Acceptor) -> list[Decision]:
        return _reply(source, BallotRejected(BALLOT_REJECTED, id, state.promised.counter))

    def _keep(
        self, key: ItemKey, after: Acceptor, answer: OnDurable, *, is_change: bool
    ) -> list[Decision]:
        """Log the fence if it must rise, then the state, and respond when both are durable."""
        if after.promised >= self._fence:
            self._fence = Ballot(self._epoch, after.promised.counter + FENCE_STEP, "")
            self._store.put_meta(FENCE, msgpack.packb(self._fence[:2]))
        if is_change:
            self._store.put(register_key(key), after.encoded(), answer)
        else:
            self._store.put(register_key(key), after.encoded(), COPIED)
            self._store.put_meta(BARRIER, b"", answer)
        return []


def _accepted_under(record: bytes) -> Ballot:
    return Acceptor.decoded(record).accepted


def _send_when_durable(answer: Send) -> OnDurable:
    return OnDurable(lambda _: [answer])


def _reply(source: Source, message: Message) -> list[Decision]:
    return [Send(source, message)]
