"""A linearizable read of a strong item straight from its owners, without a coordinator.

Invariant: as in a coordinator's `ReadRound`, a value is returned only if a majority of one epoch's
owners report the same accepted ballot. Only the nearest majority is asked, once. In any other case
the caller asks a coordinator, which can wait for more owners or write.

A read that is given a decided ballot asks one owner, and returns its value only under that ballot
(`stale_reads`).
"""

from asyncio import CancelledError
from functools import lru_cache
from operator import attrgetter
from typing import Any

from dynamo.errors import CorruptData, ProtocolViolation
from dynamo.messages.kv import REPLICA_REFUSED
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST, ACCEPTOR_STATE_RESPONSE, is_ballot
from dynamo.model.placements import count_owners
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.ballot_round import ReadRound, VoterSet
from dynamo.strong.register import Register, decode_register
from dynamo.wire import Message
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer, get_round_trip_ms
from dynamo_client._cluster.router import Router

_NO_BALLOT = tuple(NO_BALLOT)
_score = attrgetter("score")


class RegisterRead:
    """Resolves to the item's `Register`, or to anything else if a coordinator must be asked."""

    __slots__ = (
        "_n",
        "_partition",
        "_pending",
        "_round",
        "_router",
        "_sent_ms",
        "ballot",
        "deadline_ms",
        "future",
        "id",
        "key",
    )

    def __init__(
        self, router: Router, key: ItemKey, partition: PartitionId, n: int, deadline_ms: float
    ) -> None:
        self.id, self.future, self.deadline_ms = 0, router.calls.future(), deadline_ms
        self._router, self.key, self._partition, self._n = router, key, partition, n
        self._pending: list[Peer] = []
        self.ballot: tuple[Any, ...] | None = None
        """A decided ballot: set beforehand to ask one owner, or else once a majority agrees."""

    def renew(self) -> "RegisterRead":
        """Return a new read of the same item, from a majority."""
        return RegisterRead(self._router, self.key, self._partition, self._n, self.deadline_ms)

    def advance(self, now_ms: float) -> None:
        router = self._router
        rings, owners = router.view.rings, router.owners(self._partition, self._n)
        usable = [
            peer
            for peer in owners
            if peer.link and peer.in_flight < IN_FLIGHT_MAX and not peer.is_suspect(now_ms)
        ]
        needed = len(owners) // 2 + 1 if self.ballot is None else 1
        if rings.target is not None or len(owners) != count_owners(self._n) or len(usable) < needed:
            router.calls.finish(self, None)
            return
        usable.sort(key=_score)
        if router.regions.nodes is not None:
            usable.sort(key=get_round_trip_ms)
        self._pending, self._sent_ms = usable[:needed], now_ms
        voters = owners if self.ballot is None else (usable[0],)
        self._round = ReadRound(_build_voter_set(tuple([peer.node for peer in voters])))
        request = ACCEPTOR_STATE_REQUEST, self.id, self.key, rings.epoch, _NO_BALLOT
        for peer in self._pending:
            assert peer.link is not None, "only linked nodes are asked"
            peer.record_request(now_ms)
            peer.link.send(request)
        wait_ms = self._pending[-1].suspect_after_ms  # that of the most distant one
        router.calls.wake(self, min(now_ms + wait_ms, (now_ms + self.deadline_ms) / 2))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        if peer not in self._pending:
            return
        if message[0] != ACCEPTOR_STATE_RESPONSE:
            if message[0] == REPLICA_REFUSED:
                self._router.recheck_ring()
            self._router.calls.finish(self, None)
            return
        ballot, value = message[2], message[3]
        if not is_ballot(ballot) or not (value is None or type(value) is bytes):
            raise ProtocolViolation("a malformed acceptor state")
        self._pending.remove(peer)
        peer.record_response(now_ms - self._sent_ms)
        agreed = self._round.record_response(peer.node, ballot, value)
        if self._pending:
            return
        if agreed is None or (self.ballot is not None and ballot != self.ballot):
            self._router.calls.finish(self, None)
        else:
            self.ballot = ballot
            self._router.calls.finish(self, _decode(agreed))

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer in self._pending:
            self._router.calls.finish(self, None)

    def on_timer(self, now_ms: float) -> None:
        self._router.calls.finish(self, None)

    def release(self) -> None:
        while self._pending:
            self._pending.pop().release_slot(self._router.calls.now_ms() - self._sent_ms)


async def run_reads(calls: Calls, reads: list[RegisterRead]) -> list[Register | None]:
    """Send the reads together; return None for each that needs a coordinator."""
    now_ms = calls.now_ms()
    for read in reads:
        calls.begin(read, now_ms)
    registers: list[Register | None] = []
    try:
        for read in reads:
            result = await read.future
            registers.append(result if type(result) is Register else None)
    except CancelledError:
        for read in reads:
            calls.drop(read)
        raise
    return registers


@lru_cache(maxsize=1024)
def _build_voter_set(owners: tuple[NodeId, ...]) -> VoterSet:
    return VoterSet([owners])


def _decode(data: bytes) -> Register | None:
    """Only a coordinator can decide that a value has expired, or report a corrupt one."""
    try:
        register = decode_register(data)
    except CorruptData:
        return None
    return None if register.expires_ms and register.payload is not None else register
