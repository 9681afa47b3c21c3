"""Strong items as a part of a node: what clients ask, and what owners answer.

    StrongPut, StrongTouch ─▶ proposers ─▶ one round for all that waits ─▶ StrongResponse
    StrongGet ─▶ AcceptorStateRequest ─▶ a majority accepted the same last ─▶ StrongResponse, nothing was written
                           └─▶ they differ, or it has ended ─▶ it goes with its item's next round
    StrongVersions ─▶ versions: what else an item was on its way to what it is

Any member proposes; an owner that proposed last for an item needs one round trip for the next
change of it.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from dynamo.component import Component, Handler
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Broadcast, Source
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    Accepted,
    AcceptorStateRequest,
    AcceptorStateResponse,
    BallotRejected,
    StrongGet,
    StrongPut,
    StrongTouch,
)
from dynamo.messages.versions import ReplicaVersionsResponse, StrongVersions
from dynamo.model.keys import table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.records.record import RetryWindow
from dynamo.strong.acceptor import NO_BALLOT, Acceptor, Ballot
from dynamo.strong.acceptor_store import ONLY_COPIED
from dynamo.strong.ballot_round import ReadRound
from dynamo.strong.proposers import ROUND_MS, Proposers, Timers, out_of_reach
from dynamo.strong.register import decode_register, lived_out
from dynamo.strong.requests import NOBODY, Asked, Clients, Request, Surroundings, read
from dynamo.strong.versions import Versions
from dynamo.util.timers import TimerWheel

GRAIN_MS = 1.0
LOOK_MS = 10.0
"""Where a majority has answered and differs, a read waits for the others for as long again as that
took, so that it takes no distance for silence, and for this at least. Raising it: slower reads of
what is being changed beside an owner that stands still; lowering it: more reads that write."""
MEND_MS = 50.0
"""After a damaged register was met its item is proposed anew. Raising it: it has no vote for
longer; lowering it: more rounds in vain while too few owners are there."""
MENDING_MAX = 100
"""Registers that wait for this; the others are met again."""


class _Reading:
    """A read that asks the owners."""

    __slots__ = ("look", "request")

    def __init__(self, request: Request, look: ReadRound) -> None:
        self.request, self.look = request, look


class StrongCoordinator(Component):
    """This node as a coordinator of strong items."""

    serves = frozenset((StrongPut, StrongGet, StrongTouch, StrongVersions))

    def __init__(
        self,
        around: Surroundings,
        proposer: str,
        held: Callable[[ItemKey], Acceptor],
        tag: int,
        next_id: Callable[[], int],
        below: Callable[[int], int],
        window: RetryWindow,
        hindmost_ms: Callable[[], int],
    ) -> None:
        """`tag`: of the ids that `next_id` makes; for the others see `Proposers`."""
        self.tag, self._next_id = tag, next_id
        self._around, self._held, self._hindmost_ms = around, held, hindmost_ms
        self._timers: Timers = TimerWheel(GRAIN_MS)
        self._clients = Clients(around, held)
        self._proposers = Proposers(
            around,
            proposer,
            held,
            self._clients,
            self._timers,
            next_id,
            below,
            window,
            hindmost_ms,
        )
        self._versions = Versions(
            around, self._clients, self._proposers, self._timers, next_id, self._settle
        )
        self._readings: dict[int, _Reading] = {}
        self._mending: set[ItemKey] = set()

    def handlers(self) -> dict[type[Any], Handler]:
        """Clients' requests and owners' votes."""
        return {
            StrongPut: self._change,
            StrongTouch: self._change,
            StrongGet: self._get,
            AcceptorStateResponse: self._holding,
            Accepted: lambda s, m, now: self._proposers.accepted(s, m.id, now.monotonic_ms),
            BallotRejected: self._outbid,
            StrongVersions: self._ask_versions,
            ReplicaVersionsResponse: lambda s, m, now: self._versions.shown(s, m, now.monotonic_ms),
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Everything whose time has come."""
        return [made for then in self._timers.due(now_ms) for made in then(now_ms)]

    def deadline(self) -> float | None:
        """When `advance` has something to do."""
        return self._timers.deadline()

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Any]:
        """What was asked of an owner will not be answered."""
        made = self._proposers.gone(node, now_ms) + self._versions.lost(node, now_ms)
        for id in list(self._readings):
            made += self._not_shown(node, id, now_ms)
        return made

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Any]:
        """An owner does not vote."""
        if id in self._readings:
            return self._not_shown(node, id, now_ms, votes=cause == ONLY_COPIED)
        return self._proposers.refused(node, id, cause, now_ms)

    def give_up(self, now_ms: float) -> list[Any]:
        """Another ring is in force: who asked asks again, by that one."""
        changed = Failure(Code.WRONG_RING, "the ring has changed")
        made = self._proposers.give_up(changed, now_ms) + self._versions.give_up(changed, now_ms)
        for reading in self._readings.values():
            made += self._clients.fail(reading.request, changed, now_ms)
        self._readings.clear()
        return made

    def mend(self, key: ItemKey, now_ms: float) -> None:
        """This node's register of an item is damaged (dynamo.strong.acceptor_store), or holds what has
        ended: soon have all owners accept the value anew, above all that was promised here."""
        if key not in self._mending and len(self._mending) < MENDING_MAX:
            self._mending.add(key)
            self._timers.add(now_ms + MEND_MS, partial(self._propose_anew, key))

    def _propose_anew(self, key: ItemKey, now_ms: float) -> list[Any]:
        self._mending.discard(key)
        if table_of_key(key) not in self._around.tables:
            return []  # the key itself is damaged
        return self._settle(key, now_ms)

    def _settle(self, key: ItemKey, now_ms: float) -> list[Any]:
        """Have a majority accept the newest value anew."""
        request = Request(NOBODY, 0, key, None, now_ms)
        self._timers.add(now_ms + self._around.timeout_ms(0), partial(self._expire, request))
        return self._proposers.add(request, now_ms)

    def admitted(self) -> int:
        """Requests not yet answered."""
        return self._clients.in_flight

    def validate(self) -> None:
        """Assert the invariants."""
        self._proposers.validate()

    def _change(self, source: Source, message: StrongPut | StrongTouch, now: Instant) -> list[Any]:
        request = self._entered(source, message, now)
        if isinstance(request, list):
            return request
        return self._proposers.add(request, now.monotonic_ms)

    def _get(self, source: Source, message: StrongGet, now: Instant) -> list[Any]:
        now_ms = now.monotonic_ms
        request = self._entered(source, message, now)
        if isinstance(request, list):
            return request
        key, electorate = request.key, self._proposers.electorate(request.key)
        nodes = self._proposers.reached(electorate)
        if not electorate.is_enough(nodes):
            absent = {node: "unreachable" for node in electorate.nodes if node not in nodes}
            return self._clients.fail(request, out_of_reach(electorate, absent), now_ms)
        look, known = ReadRound(electorate), NO_BALLOT
        if self._around.me in nodes:
            mine = self._held(key)
            look.knows(mine.accepted, mine.value)
            known = mine.accepted
        for node in electorate.nodes:
            if node not in nodes:
                look.refused(node)
        id, epoch = self._next_id(), self._around.rings.epoch
        self._readings[id] = _Reading(request, look)
        self._timers.add(now_ms + ROUND_MS, partial(self._write_instead, id))
        return [
            Broadcast(nodes, AcceptorStateRequest(ACCEPTOR_STATE_REQUEST, id, key, epoch, known[:]))
        ]

    def _ask_versions(self, source: Source, message: StrongVersions, now: Instant) -> list[Any]:
        request = self._entered(source, message, now)
        if isinstance(request, list):
            return request
        return self._versions.begin(request, message, now.monotonic_ms)

    def _entered(self, source: Source, message: Asked, now: Instant) -> Request | list[Any]:
        request = self._clients.enter(source, message, now)
        if isinstance(request, Request):
            timeout_ms = self._around.timeout_ms(message.deadline_ms)
            self._timers.add(now.monotonic_ms + timeout_ms, partial(self._expire, request))
        return request

    def _expire(self, request: Request, now_ms: float) -> list[Any]:
        late = Failure(Code.DEADLINE_EXCEEDED, "no majority of the owners answered in time")
        return self._clients.fail(request, late, now_ms)

    def _holding(self, node: NodeId, message: AcceptorStateResponse, now: Instant) -> list[Any]:
        now_ms, reading = now.monotonic_ms, self._readings.get(message.id)
        if reading is None:
            return self._proposers.promised(node, message, now_ms)
        value = reading.look.shown(node, Ballot(*message.ballot), message.value)
        if value is None:
            return self._look_on(message.id, now_ms)
        del self._readings[message.id]
        try:
            register = decode_register(value)
        except CorruptData as error:
            failure = Failure(Code.CORRUPT_DATA, str(error))
            return self._clients.fail(reading.request, failure, now_ms)
        if lived_out(register, self._hindmost_ms) is not register:
            return self._proposers.add(reading.request, now_ms)  # nobody is to see it any more
        told = read(register.version, register.payload)
        return self._clients.tell(reading.request, told, now_ms)

    def _outbid(self, node: NodeId, message: BallotRejected, now: Instant) -> list[Any]:
        why, counter = "promised a higher ballot", message.counter
        return self._proposers.refused(node, message.id, why, now.monotonic_ms, counter)

    def _not_shown(self, node: NodeId, id: int, now_ms: float, *, votes: bool = False) -> list[Any]:
        self._readings[id].look.refused(node, votes=votes)
        return self._look_on(id, now_ms)

    def _look_on(self, id: int, now_ms: float) -> list[Any]:
        """It is not certain yet: wait for owners that may make it so. Once a round could do without
        them, wait no longer for those that are known to be silent, nor for long."""
        request, look = self._readings[id].request, self._readings[id].look
        could_write = look.could_write()
        if not look.is_open(self._around.peers.silent if could_write else ()):
            return self._write_instead(id, now_ms)
        if could_write:
            wait_ms = max(LOOK_MS, now_ms - request.started_ms)
            self._timers.add(now_ms + wait_ms, partial(self._write_instead, id))
        return []

    def _write_instead(self, id: int, now_ms: float) -> list[Any]:
        """The owners differ, or one that could tell is silent: have a majority accept what is
        newest, and answer with that."""
        reading = self._readings.pop(id, None)
        if reading is None or not reading.request.is_open:
            return []
        return self._proposers.add(reading.request, now_ms)
