"""All that this node accepted and promised for items of strong tables.

    PrepareRequest, AcceptRequest ─▶ state ─▶ log ─▶ durable ─▶ Holding, Accepted
    AcceptorStateRequest, ReplicaVersionsRequest ▶ what is held, and was, as soon as that is durable

A vote counts for something only if nobody can forget it or cast it twice. So no owner votes

    - by another epoch of the ring than the asker: each epoch is an electorate of its own;
    - if its life has no vote in this epoch (dynamo.membership): a disk was lost with what it had
      promised, and until all others hold an epoch that knows of it, a former round may still end;
    - in a partition that it does not hold yet: what was decided with its vote is copied first;
    - if it syncs at intervals only: after a power loss it would be the same life, and have
      forgotten votes. (Who keeps all in memory begins another life with each start.)

Who says `Accepted` has the value in the log by itself, not only what came after it: that is where
versions are looked for which are no more held (dynamo.strong.chain).

Copies of a partition bring its registers behind its records (dynamo.replica). What was copied is
told to proposers, who take the newest, but is no vote for a read, which counts equal ones.

Of a register that is damaged on disk nobody knows what was accepted, so its owner shows nothing and
promises nothing. But it knows a ballot above all that it ever promised, the *fence*, and a value of
such a ballot takes the place of whatever was there, as it always would: that heals it, and the vote
is as good as any. For this a majority of the others must tell what came before.
"""

from bisect import bisect_right
from collections.abc import Callable
from typing import Any

import msgpack

from dynamo.component import Component, Handler, OnDurable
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
from dynamo.strong.acceptor import NO_BALLOT, UNTOUCHED, Acceptor, Ballot
from dynamo.strong.chain import link_of

FENCE = "fence of promises"
"""The name under which a store keeps (epoch, counter): no ballot from there on was promised."""
FENCE_STEP = 1000
"""Raising it: the fence is moved less often; lowering it: mending lifts ballots by less."""
ONLY_COPIED = "has copied it, and not voted for it"
LINKS_BYTES_MAX = 1 << 20
"""In one answer about former versions, unless it takes more to tell one. Raising it: longer pauses
of event loops; lowering it: more questions of who is far behind."""


class Acceptors(Component):
    """This node as an owner."""

    # Read-only. From protocol 10, an export uses it to read expiry times.
    serves = frozenset((AcceptorStateRequest,))

    def __init__(
        self,
        epoch: int,
        actor: Actor,
        store: RecordStore,
        abstains: Callable[[PartitionId], str],
        damaged: list[ItemKey],
    ) -> None:
        """`abstains`: why this node has no vote in a partition; empty if it has. `damaged`: takes
        the keys of registers that are to be mended."""
        self._epoch, self._actor, self._store, self.abstains = epoch, actor, store, abstains
        self._damaged = damaged
        self._undurable: dict[ItemKey, Ballot] = {}
        """What was accepted last of each item, until it is on the disk."""
        fence = store.get_meta(FENCE)
        since, counter = msgpack.unpackb(fence) if fence else (0, 0)
        self._fence = Ballot(since, counter, "")

    def handlers(self) -> dict[type[Any], Handler]:
        """What proposers ask."""
        return {
            PrepareRequest: self._ask_promise,
            AcceptRequest: self._ask_accept,
            AcceptorStateRequest: self._ask_holding,
            ReplicaVersionsRequest: self._ask_versions,
        }

    def held(self, key: ItemKey) -> Acceptor:
        """What this node remembers, durable or not yet; of a damaged register, that it may have
        promised all below the fence."""
        return self._read(key) or Acceptor(self._fence)

    def copy(self, key: ItemKey, data: bytes) -> bool:
        """Another owner's register, while this node copies a partition; whether it was newer."""
        mine = self._read(key)
        if mine is None:
            return False  # perhaps it was newer than this one
        after = mine.copied(Acceptor.decoded(data))
        if after is not mine:
            self._store.put(register_key(key), after.encoded(), COPIED)
        return after is not mine

    def _read(self, key: ItemKey) -> Acceptor | None:
        """What this node remembers; None if that is damaged."""
        place = register_key(key)
        try:
            data = self._store.get(place)
            return UNTOUCHED if data is None else Acceptor.decoded(data)
        except CorruptData:
            self._damaged.append(place)
            return None

    def _ask_promise(self, source: Source, message: PrepareRequest, now: Instant) -> list[Any]:
        ballot = Ballot(*message.ballot)
        mine, refused = self._voting(source, message, ballot.epoch)
        if mine is None:
            return refused
        after = mine.promise(ballot)
        if after is None:
            return self._outbid(source, message.id, mine)
        held = AcceptorStateResponse(
            ACCEPTOR_STATE_RESPONSE, message.id, mine.accepted[:], mine.value, mine.is_vote
        )
        return self._keep(message.key, after, _then(Send(source, held)), is_change=False)

    def _ask_accept(self, source: Source, message: AcceptRequest, now: Instant) -> list[Any]:
        ballot = Ballot(*message.ballot)
        mine, refused = self._voting(source, message, ballot.epoch)
        if mine is None:
            return refused
        after = mine.accept(ballot, message.value, message.next_counter)
        if after is None:
            return self._outbid(source, message.id, mine)
        self._undurable[message.key] = ballot
        told = OnDurable(lambda _: self._accepted(source, message.id, message.key, ballot))
        return self._keep(message.key, after, told, is_change=True)

    def _accepted(self, source: Source, id: int, key: ItemKey, ballot: Ballot) -> list[Any]:
        """It is durable, unless another value has taken its place before."""
        if self._undurable.get(key) != ballot:
            return self._outbid(source, id, self.held(key))
        del self._undurable[key]
        return _said(source, Accepted(ACCEPTED, id))

    def _ask_holding(
        self, source: Source, message: AcceptorStateRequest, now: Instant
    ) -> list[Any]:
        mine, refused = self._voting(source, message, message.epoch, writes=False)
        if mine is None:
            return refused
        if not mine.is_vote:
            return _said(source, ReplicaRefused(REPLICA_REFUSED, message.id, ONLY_COPIED))
        value = None if mine.accepted == message.known else mine.value
        answer = Send(
            source,
            AcceptorStateResponse(ACCEPTOR_STATE_RESPONSE, message.id, mine.accepted[:], value),
        )
        return self._once_durable(message.key, _then(answer), now)

    def _ask_versions(
        self, source: Source, message: ReplicaVersionsRequest, now: Instant
    ) -> list[Any]:
        mine, _ = self._voting(source, message, message.epoch, writes=False)
        mine = mine or Acceptor()
        held = mine.accepted if mine.is_vote else NO_BALLOT
        promised = max(mine.promised, Ballot(self._epoch, 0, ""))  # nothing of another epoch
        tell = OnDurable(lambda _: _said(source, self._versions(message, held, promised)))
        return self._once_durable(message.key, tell, now)

    def _versions(
        self, message: ReplicaVersionsRequest, held: Ballot, promised: Ballot
    ) -> ReplicaVersionsResponse:
        """What this node has accepted one after the other, whoever owns the item by now. The last
        of many names a base that is news, so that the asker gets on."""
        mine = not message.actor or message.actor == self._actor
        place, known = register_key(message.key), Ballot(*message.known)
        records, reaches = self._store.written(place, message.position if mine else 0)
        if known > NO_BALLOT:  # then it matters no more where the cursor stands
            records = self._store.written(place, 0).records
        links: list[LinkFields] = []
        left, size = False, 0
        for record in records[bisect_right(records, known, key=_accepted_under) :]:
            if left := size > LINKS_BYTES_MAX and links[-1][-1] > known:
                break
            state = Acceptor.decoded(record)
            if state.is_vote:  # else it was copied, and a start could not tell that any more
                links.append(link_of(state))
                size += len(state.value)
        told = held[:], promised[:], tuple(links), mine and reaches, left
        return ReplicaVersionsResponse(REPLICA_VERSIONS_RESPONSE, message.id, *told)

    def _once_durable(self, key: ItemKey, answer: OnDurable, now: Instant) -> list[Any]:
        if self._store.is_durable(register_key(key)):
            return answer.then(now.monotonic_ms)
        self._store.put_meta(BARRIER, b"", answer)
        return []

    def _voting(
        self, source: Source, message: Any, epoch: int, *, writes: bool = True
    ) -> tuple[Acceptor | None, list[Any]]:
        """What this node remembers of the item if it votes, or else its refusal."""
        why = BEHIND if epoch != self._epoch else self.abstains(partition_of_key(message.key))
        if not why and writes:
            why = self._store.refusal() or ""
        if not why:
            mine = self._read(message.key)
            if mine is None and type(message) is AcceptRequest:
                mine = Acceptor(self._fence)
            if mine is not None:
                return mine, []
            why = CORRUPT
        return None, _said(source, ReplicaRefused(REPLICA_REFUSED, message.id, why))

    def _outbid(self, source: Source, id: int, mine: Acceptor) -> list[Any]:
        return _said(source, BallotRejected(BALLOT_REJECTED, id, mine.promised.counter))

    def _keep(
        self, key: ItemKey, after: Acceptor, answer: OnDurable, *, is_change: bool
    ) -> list[Any]:
        """Answer when it is durable, and before it the fence above what it promises."""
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


def _then(answer: Send) -> OnDurable:
    return OnDurable(lambda _: [answer])


def _said(source: Source, message: Message) -> list[Any]:
    return [Send(source, message)]
