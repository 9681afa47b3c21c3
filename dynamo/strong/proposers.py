"""This node as a proposer: one round at a time for each item, with all that waits for it.

    changes ─▶ wait ─▶ PrepareRequest ─▶ a majority ─▶ AcceptRequest(value after all that wait)
                  │                                     ▲         │ a majority
                  └── it proposed last: no question ────┘         ▼
                                                            all are answered

Many writers of one item so cost one sync for all. Who comes while owners vote waits for the next
round, also to read: another proposer may have gone on before this one hears that it has won. Who is
outbid tries again after a pause drawn from a range that doubles, so that one of several gets
through.

A change that a value may hold already is *tried*: if its round is lost it is decided anew, by the
same operation id, and if its time runs out its fate is unknown.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Broadcast
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    PREPARE_REQUEST,
    AcceptorStateResponse,
    AcceptRequest,
    PrepareRequest,
)
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import BEHIND
from dynamo.records.record import RetryWindow
from dynamo.strong.acceptor import Acceptor, Ballot
from dynamo.strong.ballot_round import Round, VoterSet
from dynamo.strong.register import (
    Decided,
    Register,
    Verdict,
    decide,
    decode_register,
    encode_register,
    lived_out,
)
from dynamo.strong.requests import Clients, Request, Surroundings, read
from dynamo.util.timers import TimerWheel

ROUND_MS = 1000.0
"""A round that is not over by then is tried anew. Raising it: a lost answer holds an item up for
longer; lowering it: slow disks make rounds for nothing."""
PAUSE_MS, PAUSE_DOUBLINGS = 4.0, 5
"""Who is outbid pauses up to so long, twice as long after each further time. Raising it: longer
pauses where several nodes change one item; lowering it: more rounds that come to nothing."""
LED_MAX = 10_000
"""Items of which it is remembered that this node proposed last; of others it asks first."""

Timers = TimerWheel[Callable[[float], list[Any]]]


class _Item:
    """One item that somebody waits for."""

    __slots__ = ("electorate", "key", "lost", "phase", "proposed", "round", "waiting")

    def __init__(self, key: ItemKey, electorate: VoterSet) -> None:
        self.key, self.electorate = key, electorate
        self.waiting: list[Request] = []
        self.proposed: list[tuple[Request, Decided]] = []
        """Who is answered when the round is won."""
        self.round: Round | None = None
        self.phase = 0
        """The id of the question that is open; 0 in a pause."""
        self.lost = 0
        """Rounds in a row that others have won."""


class Proposers:
    """All items of which this node is changing one."""

    def __init__(
        self,
        around: Surroundings,
        proposer: str,
        held: Callable[[ItemKey], Acceptor],
        clients: Clients,
        timers: Timers,
        next_id: Callable[[], int],
        below: Callable[[int], int],
        window: RetryWindow,
        hindmost_ms: Callable[[], int],
    ) -> None:
        """`proposer`: a name that no other start of any node has; `held`: what this node remembers
        as an owner; `below`: chance, one of so many numbers; `hindmost_ms`: the wall clock by which
        values end."""
        self._around, self._me, self._held = around, proposer, held
        self._clients, self._timers, self._next_id = clients, timers, next_id
        self._below, self._window, self._hindmost_ms = below, window, hindmost_ms
        self._items: dict[ItemKey, _Item] = {}
        self._asked: dict[int, _Item] = {}
        self._led: dict[ItemKey, tuple[Ballot, Ballot]] = {}
        """The ballot that was promised with the last value, and that of the value."""
        self._electorates: dict[tuple[PartitionId, int], VoterSet] = {}
        self._counter = 0

    def electorate(self, key: ItemKey) -> VoterSet:
        """The owners of an item."""
        rings, n = self._around.rings, self._around.tables[table_of_key(key)].n
        partition = partition_of_key(key)
        known = self._electorates.get((partition, n))
        if known is None:
            known = VoterSet([ring.preference_list(partition, n) for ring in rings.both])
            self._electorates[partition, n] = known
        return known

    def reached(self, electorate: VoterSet) -> tuple[NodeId, ...]:
        """The owners that can be asked."""
        up, me = self._around.peers.up, self._around.me
        return tuple(node for node in electorate.nodes if node in up or node == me)

    def add(self, request: Request, now_ms: float) -> list[Any]:
        """Take a request in; it goes with the next round of its item."""
        item = self._items.get(request.key)
        if item is None:
            item = self._items[request.key] = _Item(request.key, self.electorate(request.key))
            item.waiting.append(request)
            return self._begin(item, now_ms)
        item.waiting.append(request)
        return []

    def promised(self, node: NodeId, message: AcceptorStateResponse, now_ms: float) -> list[Any]:
        """An owner promises and says what it accepted last."""
        item = self._asked.get(message.id)
        if item is None or item.round is None or message.value is None:
            return []
        accepted, value = Ballot(*message.ballot), message.value
        if item.round.promised(node, accepted, value, voted=message.voted):
            return self._propose(item, now_ms)
        return []

    def accepted(self, node: NodeId, id: int, now_ms: float) -> list[Any]:
        """An owner holds the new value durably."""
        item = self._asked.get(id)
        if item is None or item.round is None or not item.round.accepted(node):
            return []
        self._remember(item)
        told, item.proposed, item.lost = item.proposed, [], 0
        made: list[Any] = []
        for request, decided in told:
            made += self._clients.tell(request, decided, now_ms)
        return made + self._begin(item, now_ms)

    def refused(
        self, node: NodeId, id: int, why: str, now_ms: float, counter: int = 0
    ) -> list[Any]:
        """An owner does not vote for it; `counter`: it promised another proposer's."""
        self._counter = max(self._counter, counter)
        item = self._asked.get(id)
        if item is None or item.round is None or not item.round.refused(node, why, counter):
            return []
        return self._lose(item, item.round, now_ms)

    def gone(self, node: NodeId, now_ms: float) -> list[Any]:
        """The link to an owner is lost."""
        made: list[Any] = []
        for id in list(self._asked):
            made += self.refused(node, id, "link lost", now_ms)
        return made

    def give_up(self, failure: Failure, now_ms: float) -> list[Any]:
        """Answer everybody."""
        items = list(self._items.values())
        self._items.clear()
        self._asked.clear()
        return [made for item in items for made in self._fail(item, failure, now_ms)]

    def validate(self) -> None:
        """Assert that no item is kept for nobody."""
        for item in self._items.values():
            assert item.round is not None or item.waiting, "an item is kept for nobody"
            assert item.phase == 0 or self._asked[item.phase] is item, "a question is lost"
        assert len(self._led) <= LED_MAX, "too many items are remembered"

    def _begin(self, item: _Item, now_ms: float) -> list[Any]:
        """The next round, if anybody waits for one."""
        self._end(item)
        item.waiting = [request for request in item.waiting if request.is_open]
        if not item.waiting:
            self._items.pop(item.key, None)
            return []
        nodes = self.reached(item.electorate)
        if not item.electorate.is_enough(nodes):
            return self._out_of_reach(item, {}, now_ms)
        mine, led = self._held(item.key), self._led.pop(item.key, None)
        if led is not None and led == mine[:2]:
            item.round = Round(item.electorate, led[0])
            item.round.value, item.round.decided = mine.value, mine.accepted
            return self._propose(item, now_ms)
        epoch = self._around.rings.epoch
        if mine.promised.epoch == epoch:
            self._counter = max(self._counter, mine.promised.counter)
        self._counter += 1
        item.round = Round(item.electorate, Ballot(epoch, self._counter, self._me))
        id = self._ask(item, now_ms)
        return [
            Broadcast(nodes, PrepareRequest(PREPARE_REQUEST, id, item.key, item.round.ballot[:]))
        ]

    def _decided(self, register: Register, request: Request) -> tuple[Register, Decided]:
        """The register after a request, and its answer."""
        if request.change is None:
            return register, read(register.version, register.payload)
        retried = request.change.retried or request.tried
        return decide(register, request.change._replace(retried=retried), self._window)

    def _propose(self, item: _Item, now_ms: float) -> list[Any]:
        """The value after all that waits."""
        assert item.round is not None, "a ballot comes before its value"
        nodes = self.reached(item.electorate)
        if not item.electorate.is_enough(nodes):
            return self._out_of_reach(item, {}, now_ms)
        try:
            register = decode_register(item.round.value, item.round.decided)
            register = lived_out(register, self._hindmost_ms)
        except CorruptData as error:
            return self._drop(item, Failure(Code.CORRUPT_DATA, str(error)), now_ms)
        waiting, item.waiting = sorted(item.waiting, key=_age), []
        for request in waiting:
            if not request.is_open:
                continue
            if request.change is not None and (item.waiting or register.is_full):
                item.waiting.append(request)
                continue
            register, told = self._decided(register, request)
            request.tried |= told.verdict is Verdict.APPLIED
            item.proposed.append((request, told))
        self._counter += 1
        item.round.value = encode_register(register)
        item.round.propose(self._counter)
        id, ballot, value = self._ask(item, now_ms), item.round.ballot[:], item.round.value
        asked = AcceptRequest(ACCEPT_REQUEST, id, item.key, ballot, value, self._counter)
        return [Broadcast(nodes, asked)]

    def _ask(self, item: _Item, now_ms: float) -> int:
        """A new question, which only its own answers belong to. Who is not reached is no vote."""
        assert item.round is not None, "a question belongs to a round"
        self._asked.pop(item.phase, None)
        item.phase = id = self._next_id()
        self._asked[id] = item
        self._timers.add(now_ms + ROUND_MS, partial(self._overdue, item, id))
        reached = self.reached(item.electorate)
        for node in item.electorate.nodes:
            if node not in reached:
                item.round.refused(node, "unreachable")
        return id

    def _overdue(self, item: _Item, id: int, now_ms: float) -> list[Any]:
        if item.phase != id or item.round is None:
            return []
        self._return(item)
        return self._begin(item, now_ms)

    def _lose(self, item: _Item, lost: Round, now_ms: float) -> list[Any]:
        """No majority votes for it: outbid, after a pause; else there is none."""
        self._return(item)
        if not lost.outbid:
            return self._out_of_reach(item, lost.against, now_ms)
        self._end(item)
        item.lost += 1
        if item.lost == 1 and not lost.is_proposed:
            return self._begin(item, now_ms)  # it did not know how high to bid
        range_ms = PAUSE_MS * (1 << min(item.lost, PAUSE_DOUBLINGS))
        pause_ms = range_ms * self._below(1000) / 1000
        item.round = lost
        self._timers.add(now_ms + pause_ms, partial(self._resume, item))
        return []

    def _resume(self, item: _Item, now_ms: float) -> list[Any]:
        return self._begin(item, now_ms) if self._items.get(item.key) is item else []

    def _return(self, item: _Item) -> None:
        """Who was to be answered waits again."""
        item.waiting = [*(request for request, _ in item.proposed), *item.waiting]
        item.proposed = []

    def _end(self, item: _Item) -> None:
        self._asked.pop(item.phase, None)
        item.round, item.phase = None, 0

    def _out_of_reach(self, item: _Item, against: dict[NodeId, str], now_ms: float) -> list[Any]:
        """No majority is there: nobody need wait."""
        nodes, reached = item.electorate.nodes, self.reached(item.electorate)
        causes = against or {node: "unreachable" for node in nodes if node not in reached}
        return self._drop(item, out_of_reach(item.electorate, causes), now_ms)

    def _drop(self, item: _Item, failure: Failure, now_ms: float) -> list[Any]:
        self._end(item)
        self._items.pop(item.key, None)
        return self._fail(item, failure, now_ms)

    def _fail(self, item: _Item, failure: Failure, now_ms: float) -> list[Any]:
        self._return(item)
        return [
            made
            for request in item.waiting
            for made in self._clients.fail(request, failure, now_ms)
        ]

    def _remember(self, item: _Item) -> None:
        """The next round of this item needs no question."""
        assert item.round is not None, "a round was won"
        self._led.pop(item.key, None)
        ballot = item.round.ballot
        self._led[item.key] = (ballot._replace(counter=item.round.next_counter), ballot)
        if len(self._led) > LED_MAX:
            del self._led[next(iter(self._led))]


def out_of_reach(electorate: VoterSet, causes: dict[NodeId, str]) -> Failure:
    """No majority answers. Who refuses as by an older ring knows a newer one: ask by that."""
    code = Code.WRONG_RING if BEHIND in causes.values() else Code.QUORUM_NOT_REACHED
    asked, told = len(electorate.nodes), tuple(causes.items())
    return Failure(code, "", electorate.needed, asked - len(told), asked, told)


def _age(request: Request) -> bytes:
    """Changes by the age of their operations, as registers remember them; reads see them all."""
    return b"\xff" * 21 if request.change is None else request.change.operation
