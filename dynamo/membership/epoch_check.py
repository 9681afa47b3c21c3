"""Confirms that a node's tables are current, for the transaction engine that runs on it.

    ConfirmEpoch ─▶ EpochQuery to the voters ─▶ a majority has this epoch ─▶ EpochConfirmed

Invariant: a confirmation covers every table change that was confirmed before it began, because the
two majorities overlap. If the epochs differ, the request fails and is repeated once they agree.
With regions, they are the majorities that decide an epoch.
"""

from typing import Any

from dynamo.component import Component, Handler
from dynamo.errors import Code, Failure
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.messages.events import Broadcast, Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.membership import (
    EPOCH_ANSWER,
    EPOCH_CONFIRMED,
    EPOCH_QUERY,
    ConfirmEpoch,
    EpochAnswer,
    EpochConfirmed,
    EpochQuery,
)
from dynamo.model.majorities import is_majority
from dynamo.model.types import Instant, NodeId
from dynamo.protocol import V_NODE_TRANSACTIONS

CHECKS_MAX = 256
"""Confirmations in progress. The oldest one fails when another begins."""
TIMEOUT_MS = 500.0

_UNCONFIRMED = Failure(Code.NOT_SERVING, "too few members confirmed this node's tables; retry")
_DIFFERENT = Failure(Code.WRONG_RING, "the tables are changing; retry")


class _Check:
    __slots__ = ("agreeing", "epoch", "id", "source", "until_ms")

    def __init__(self, source: Source, id: int, epoch: int, until_ms: float) -> None:
        self.source, self.id, self.epoch, self.until_ms = source, id, epoch, until_ms
        self.agreeing: dict[NodeId, bool] = {}
        """Whether each voter that has answered has the same epoch."""


class EpochCheck(Component):
    def __init__(self, reconfiguration: ReconfigurationManager, first_id: int) -> None:
        self._reconfiguration, self._last_id = reconfiguration, first_id
        self._checks: dict[int, _Check] = {}
        """Oldest first."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {ConfirmEpoch: self._begin, EpochQuery: self._answer, EpochAnswer: self._count}

    def deadline(self) -> float | None:
        return next((check.until_ms for check in self._checks.values()), None)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        late = [id for id, check in self._checks.items() if check.until_ms <= now_ms]
        return [self._fail(id, _UNCONFIRMED) for id in late]

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        return [self._fail(id, _DIFFERENT) for id in list(self._checks)]

    def _begin(self, source: Source, request: ConfirmEpoch, now: Instant) -> list[Effect]:
        topology = self._reconfiguration.topology
        if self._reconfiguration.upgrades.versions.active < V_NODE_TRANSACTIONS:
            if not self._reconfiguration.is_voter:  # a new disk may not have the version yet
                return [Send(source, failed(request.id, _UNCONFIRMED))]
            problem = "this needs protocol 11; run `dynamo upgrade finalize` first"
            return [Send(source, failed(request.id, Failure(Code.INVALID_REQUEST, problem)))]
        effects: list[Effect] = []
        if len(self._checks) == CHECKS_MAX:
            effects.append(self._fail(next(iter(self._checks)), _UNCONFIRMED))
        self._last_id += 1
        until_ms = now.monotonic_ms + TIMEOUT_MS + self._reconfiguration.longest_round_trip_ms
        self._checks[self._last_id] = _Check(source, request.id, topology.epoch, until_ms)
        voters = tuple(voter.node for voter in topology.deciders)
        return [*effects, Broadcast(voters, EpochQuery(EPOCH_QUERY, self._last_id))]

    def _answer(self, source: NodeId, query: EpochQuery, now: Instant) -> list[Effect]:
        """A node that has lost its disk may have forgotten an epoch, so it does not count."""
        if not self._reconfiguration.is_voter:
            return []
        epoch = self._reconfiguration.topology.epoch
        return [Send(source, EpochAnswer(EPOCH_ANSWER, query.id, epoch))]

    def _count(self, source: NodeId, answer: EpochAnswer, now: Instant) -> list[Effect]:
        if (check := self._checks.get(answer.id)) is None:
            return []
        check.agreeing[source] = answer.epoch == check.epoch
        voters = self._reconfiguration.topology.group_voters()
        groups = [[voter.node for voter in group] for group in voters]
        if is_majority(groups, [node for node, agrees in check.agreeing.items() if agrees]):
            del self._checks[answer.id]
            return [Send(check.source, EpochConfirmed(EPOCH_CONFIRMED, check.id))]
        return [self._fail(answer.id, _DIFFERENT)] if is_majority(groups, check.agreeing) else []

    def _fail(self, id: int, failure: Failure) -> Effect:
        check = self._checks.pop(id)
        return Send(check.source, failed(check.id, failure))
