"""Confirms that a joining node's joint epoch is still the newest, before it votes on strong items.

    joining node ─▶ JoinQuery to the voters ─▶ a majority has accepted no later epoch ─▶ confirmed

No epoch names a joining node's incarnation, so it cannot tell whether it has lost a disk. An
earlier incarnation may have finished the join and decided values without the old owners.

Invariant: once confirmed, no earlier incarnation had a later epoch, because the majority that
decides one overlaps the majority that answered. Each start and each epoch needs a new confirmation.
"""

from typing import Any

from dynamo.component import Component, Handler
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.messages.events import Effect, Send
from dynamo.messages.membership import JOIN_ANSWER, JOIN_QUERY, JoinAnswer, JoinQuery
from dynamo.model.majorities import is_majority
from dynamo.model.types import Instant, NodeId

RETRY_MS = 50.0
"""Interval between queries. Raising it delays the vote if a voter learns the epoch late."""


class JoinCheck(Component):
    def __init__(self, reconfiguration: ReconfigurationManager, me: NodeId, id: int) -> None:
        """`id` must differ from that of any earlier start or epoch."""
        self._reconfiguration, self._id = reconfiguration, id
        topology = reconfiguration.topology
        self.is_joining = me in topology.members and me not in topology.ring.names
        self.is_confirmed = False
        self._answered: set[NodeId] = set()
        self._due_ms = 0.0

    def handlers(self) -> dict[type[Any], Handler]:
        return {JoinQuery: self._answer, JoinAnswer: self._count}

    def deadline(self) -> float | None:
        return self._due_ms if self.is_joining and not self.is_confirmed else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if self.deadline() is None:
            return []
        self._due_ms, topology = now_ms + RETRY_MS, self._reconfiguration.topology
        waiting = up - self._answered
        return [
            Send(voter.node, JoinQuery(JOIN_QUERY, self._id, topology.epoch))
            for voter in topology.deciders
            if voter.node in waiting
        ]

    def _answer(self, source: NodeId, query: JoinQuery, now: Instant) -> list[Effect]:
        if not self._reconfiguration.knows_nothing_after(query.epoch):
            return []
        return [Send(source, JoinAnswer(JOIN_ANSWER, query.id))]

    def _count(self, source: NodeId, answer: JoinAnswer, now: Instant) -> list[Effect]:
        if self.is_joining and answer.id == self._id:
            self._answered.add(source)
            voters = self._reconfiguration.topology.group_voters()
            groups = [[voter.node for voter in group] for group in voters]
            self.is_confirmed = is_majority(groups, self._answered)
            self._reconfiguration.was_join_confirmed |= self.is_confirmed
        return []
