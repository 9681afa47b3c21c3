"""Linearizable reads of strong items straight from their owners, as one call (decisions 129, 324).

Invariant: an item's register is returned only if a majority of one epoch's owners report the same
accepted ballot. Only the nearest majority is asked, once. In any other case the caller asks a
coordinator, which can wait for more owners or write. If the caller names a ballot that it knows to
be decided, one owner that reports that ballot suffices (`stale_reads`).

Each item has messages of its own, whose id is the call's id with the item's number above it.
"""

from operator import attrgetter
from typing import Any, Final

from dynamo.errors import CorruptData, ProtocolViolation
from dynamo.messages.kv import REPLICA_REFUSED
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST, ACCEPTOR_STATE_RESPONSE, ASKED_ALONE
from dynamo.messages.validation import is_ballot
from dynamo.model.keys import partition_of_key
from dynamo.model.placements import count_owners
from dynamo.model.types import ItemKey
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.register import Register, decode_register
from dynamo.wire import Message
from dynamo_client._cluster.calls import ID_BITS
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer, get_round_trip_ms
from dynamo_client._cluster.router import Router

ITEMS_PER_CHOICE: Final = 16
"""Owners are chosen anew after this many items. Lowering it spreads a batch more evenly."""

_NO_BALLOT: Final = tuple(NO_BALLOT)
_score, _is_ejected = attrgetter("score"), attrgetter("is_ejected")


class RegisterBatch:
    """When its future is done, `registers` has None for each item that needs another read."""

    def __init__(self, router: Router, keys: list[ItemKey], n: int, deadline_ms: float) -> None:
        self.id, self.future, self.deadline_ms = 0, router.calls.future(), deadline_ms
        self._router, self._n, self._sent_ms = router, n, 0.0
        self.keys = keys
        self.registers: list[Register | None] = [None] * len(keys)
        self.ballots: list[Any] = [None] * len(keys)
        """By item: the ballot that further answers must have; at the end, that of its register."""
        self._pending: list[list[Peer]] = []
        self._open = 0

    def select(self, positions: list[int]) -> "RegisterBatch":
        """Return a new batch of some of the items."""
        keys = [self.keys[at] for at in positions]
        return RegisterBatch(self._router, keys, self._n, self.deadline_ms)

    async def run(self) -> list[Register | None]:
        calls = self._router.calls
        await calls.run(self, calls.now_ms())
        return self.registers

    def advance(self, now_ms: float) -> None:
        router, wait_ms = self._router, 0.0
        epoch, self._sent_ms = router.view.rings.epoch, now_ms
        requests = min(len(self.keys), ITEMS_PER_CHOICE)
        chosen: dict[tuple[Peer, ...], list[Peer]] = {}
        for at, key in enumerate(self.keys):
            if at % ITEMS_PER_CHOICE == 0:
                chosen.clear()
            owners = router.owners(partition_of_key(key), self._n)
            usable = chosen.get(owners)
            if usable is None:
                usable = _choose_owners(router, owners, self._n, requests, now_ms)
                chosen[owners] = usable
            needed = len(owners) // 2 + 1 if self.ballots[at] is None else 1
            asked = usable[:needed] if len(usable) >= needed else []
            self._pending.append(asked)
            known = _NO_BALLOT if self.ballots[at] is None else ASKED_ALONE
            request = ACCEPTOR_STATE_REQUEST, self.id | at << ID_BITS, key, epoch, known
            for peer in asked:
                assert peer.link is not None, "only linked nodes are asked"
                peer.record_request(now_ms)
                peer.link.send(request)
                wait_ms = max(wait_ms, peer.suspect_after_ms)
            if asked:
                self._open += 1
        if self._open:
            router.calls.wake(self, min(now_ms + wait_ms, (now_ms + self.deadline_ms) / 2))
        else:
            router.calls.finish(self, True)

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        at: int = message[1] >> ID_BITS
        pending = self._pending[at]
        if peer not in pending:
            return
        if message[0] == ACCEPTOR_STATE_RESPONSE:
            ballot, value = message[2], message[3]
            is_absent = value is None and ballot == _NO_BALLOT
            if not is_ballot(ballot) or not (is_absent or type(value) is bytes):
                raise ProtocolViolation("a malformed acceptor state")
            pending.remove(peer)
            peer.record_response(now_ms - self._sent_ms)
            if self.ballots[at] is None:
                self.ballots[at] = ballot
            if ballot == self.ballots[at]:
                if pending:
                    return
                self.registers[at] = _decode_settled(b"" if is_absent else value)
        elif message[0] == REPLICA_REFUSED:
            self._router.recheck_ring()
        self._release(pending, now_ms)
        self._open -= 1
        if not self._open:
            self._router.calls.finish(self, True)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if any(peer in pending for pending in self._pending):
            self._router.calls.finish(self, True)

    def on_timer(self, now_ms: float) -> None:
        self._router.calls.finish(self, True)

    def release(self) -> None:
        if self._open:
            now_ms = self._router.calls.now_ms()
            for pending in self._pending:
                self._release(pending, now_ms)

    def _release(self, pending: list[Peer], now_ms: float) -> None:
        while pending:
            pending.pop().release_slot(now_ms - self._sent_ms)


def _choose_owners(
    router: Router, owners: tuple[Peer, ...], n: int, requests: int, now_ms: float
) -> list[Peer]:
    """Return the owners that can take so many requests, best first; none while owners change."""
    if router.view.rings.target is not None or len(owners) != count_owners(n):
        return []
    usable = [
        peer
        for peer in owners
        if peer.link and peer.in_flight + requests <= IN_FLIGHT_MAX and not peer.is_silent(now_ms)
    ]
    usable.sort(key=_score)
    if router.regions.nodes is not None:
        usable.sort(key=get_round_trip_ms)
    usable.sort(key=_is_ejected)
    return usable


def _decode_settled(data: bytes) -> Register | None:
    """Only a coordinator can decide that a value has expired, or report a corrupt one."""
    try:
        register = decode_register(data)
    except CorruptData:
        return None
    return None if register.expires_ms and register.payload is not None else register
