"""Coordination of who wants to see every version of an item: the questions behind one answer.

    StrongVersions ─▶ ReplicaVersionsRequest ─▶ owners ─▶ chain ─▶ VersionsResponse, as soon as it is sure
                           ▲                     │ what became of some value is open
                           └──── a moment ───────┴▶ a round that changes nothing decides it

Who follows a table is told its items by name, each with the highest ballot under which a member has
accepted it (dynamo.coordination.reads.watch). Nobody tells that again. So it must be known here what
became of it: else it may be decided afterwards, and be passed over.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.messages.events import Send
from dynamo.messages.versions import (
    REPLICA_VERSIONS_REQUEST,
    VERSIONS_RESPONSE,
    ReplicaVersionsRequest,
    ReplicaVersionsResponse,
    StrongVersions,
    VersionsResponse,
)
from dynamo.model.cursors import Cursor, decode_cursor, node_of, number_in
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.acceptor import Ballot
from dynamo.strong.chain import Asked, Chain, Told
from dynamo.strong.proposers import Proposers, Timers, out_of_reach
from dynamo.strong.requests import Clients, Request, Surroundings

ANSWER_MS = 100.0
"""Owners are given so long once the others could be enough. Raising it: later news beside one that
stands still; lowering it: more that is asked again."""
SETTLE_MS = 10.0
"""After a round was begun that decides what is open, owners are asked again; each further time it
takes twice as long. Raising it: later news; lowering it: more rounds beside an owner that is slow.
"""

Settle = Callable[[ItemKey, float], list[Any]]


class _Question:
    """One request."""

    __slots__ = ("answered", "chain", "cursor", "message", "pause_ms", "pending", "request")

    def __init__(self, request: Request, message: StrongVersions, cursor: Cursor) -> None:
        self.request, self.message, self.cursor = request, message, cursor
        self.chain: Chain
        self.pending: set[NodeId] = set()
        self.answered: set[NodeId] = set()
        self.pause_ms = SETTLE_MS


class Versions:
    """All that are asked for at this node."""

    def __init__(
        self,
        around: Surroundings,
        clients: Clients,
        proposers: Proposers,
        timers: Timers,
        next_id: Callable[[], int],
        settle: Settle,
    ) -> None:
        """`settle`: has a majority accept an item's newest value anew."""
        self._around, self._clients, self._proposers = around, clients, proposers
        self._timers, self._next_id, self._settle = timers, next_id, settle
        self._open: dict[int, _Question] = {}
        """Each by the id of what owners are asked, or will be."""

    def begin(self, request: Request, message: StrongVersions, now_ms: float) -> list[Any]:
        """A request that was let in."""
        try:
            cursor = decode_cursor(message.cursor)
        except InvalidRequest as error:
            failure = Failure(Code.INVALID_REQUEST, str(error))
            return self._clients.fail(request, failure, now_ms)
        return self._ask(_Question(request, message, cursor), now_ms)

    def shown(self, node: NodeId, message: ReplicaVersionsResponse, now_ms: float) -> list[Any]:
        """An owner's answer."""
        question = self._open.get(message.id)
        if question is None or node not in question.pending:
            return []
        question.pending.remove(node)
        question.answered.add(node)
        question.chain.shown(node, message)
        if (told := question.chain.told()) is not None:
            del self._open[message.id]
            return self._answer(question, told, now_ms)
        return [] if question.pending else self._go_on(message.id, now_ms)

    def lost(self, node: NodeId, now_ms: float) -> list[Any]:
        """An owner will not answer."""
        made: list[Any] = []
        for id, question in list(self._open.items()):
            if node in question.pending:
                question.pending.remove(node)
                made += [] if question.pending else self._go_on(id, now_ms)
        return made

    def give_up(self, failure: Failure, now_ms: float) -> list[Any]:
        """Answer everybody."""
        questions = list(self._open.values())
        self._open.clear()
        return [
            made
            for question in questions
            for made in self._clients.fail(question.request, failure, now_ms)
        ]

    def _ask(self, question: _Question, now_ms: float) -> list[Any]:
        """All owners; and members who may have been some since the cursor."""
        around, cursor, message = self._around, question.cursor, question.message
        if not question.request.is_open:
            return []
        key, epoch = question.request.key, around.rings.epoch
        electorate = self._proposers.electorate(key)
        former = frozenset(map(node_of, cursor.numbers)) if cursor.whole != epoch else frozenset()
        gone = former.difference(around.rings.members)
        told = Ballot(*message.known), Ballot(*message.mark)
        question.chain = Chain(Asked(*told, epoch, electorate, former, gone, cursor.whole - 1))
        everybody = former.union(electorate.nodes)
        question.pending = {each for each in everybody if each in around.peers.up}
        if around.me in everybody:
            question.pending.add(around.me)
        question.answered.clear()
        id = self._next_id()
        self._open[id] = question
        self._timers.add(now_ms + ANSWER_MS, partial(self._late, id))
        asked = REPLICA_VERSIONS_REQUEST, id, key, epoch
        return [
            Send(node, ReplicaVersionsRequest(*asked, *number_in(cursor, node), message.known))
            for node in sorted(question.pending)
        ]

    def _ask_again(self, id: int, now_ms: float) -> list[Any]:
        question = self._open.pop(id, None)
        return [] if question is None else self._ask(question, now_ms)

    def _answer(self, question: _Question, told: Told, now_ms: float) -> list[Any]:
        versions, upto, left = told
        done = VersionsResponse(VERSIONS_RESPONSE, question.request.id, versions, upto[:], left)
        return self._clients.answer(question.request, done, now_ms)

    def _late(self, id: int, now_ms: float) -> list[Any]:
        """Go on without the others; but while they are needed, and not known to be silent, they are
        far away. After a change of the ring former owners may be as well."""
        question = self._open.get(id)
        if question is None or not question.request.is_open:
            self._open.pop(id, None)
            return []
        electorate = self._proposers.electorate(question.request.key)
        is_needed = not (electorate.is_enough(question.answered) and question.chain.is_open)
        if is_needed and question.pending.difference(self._around.peers.silent):
            self._timers.add(now_ms + ANSWER_MS, partial(self._late, id))
            return []
        return self._go_on(id, now_ms)

    def _go_on(self, id: int, now_ms: float) -> list[Any]:
        """Nobody else is waited for, and it is not enough."""
        question = self._open.pop(id, None)
        if question is None:
            return []
        electorate = self._proposers.electorate(question.request.key)
        reached = electorate.is_enough(self._proposers.reached(electorate))
        if question.chain.is_open and reached:
            later = self._next_id()
            self._open[later] = question
            self._timers.add(now_ms + question.pause_ms, partial(self._ask_again, later))
            question.pause_ms *= 2
            return self._settle(question.request.key, now_ms)
        failure = out_of_reach(electorate, dict.fromkeys(sorted(question.pending), "is silent"))
        if reached and question.chain.is_forgotten:
            failure = Failure(Code.CURSOR_TOO_OLD, "versions behind it are not remembered any more")
        return self._clients.fail(question.request, failure, now_ms)
