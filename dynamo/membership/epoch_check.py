"""Confirms that a node's tables are current, for the transaction engine that runs on it.

    ConfirmEpoch ─▶ EpochQuery to the voters ─▶ a majority has this epoch ─▶ EpochConfirmed

Invariant: a confirmation covers every table change that was confirmed before it began, because the
two majorities overlap. If the epochs differ, the request fails and is repeated once they agree.
With regions, they are the majorities that decide an epoch.
"""

from itertools import count
from typing import Any

from dynamo.component import Decision, Handler
from dynamo.errors import Code, Failure
from dynamo.exchanges import Ask, Exchanges, Interrupted, Reply, Task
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

CHECKS_MAX = 256
"""Confirmations in progress. The oldest one fails when another begins."""
TIMEOUT_MS = 500.0

_UNCONFIRMED = Failure(Code.NOT_SERVING, "too few members confirmed this node's tables; retry")
_DIFFERENT = Failure(Code.WRONG_RING, "the tables are changing; retry")


class EpochCheck(Exchanges):
    def __init__(self, reconfiguration: ReconfigurationManager, first_id: int) -> None:
        super().__init__()
        self._reconfiguration, self._ids = reconfiguration, count(first_id + 1)

    def handlers(self) -> dict[type[Any], Handler]:
        return {ConfirmEpoch: self._begin, EpochQuery: self._answer, EpochAnswer: self.on_response}

    def _begin(self, source: Source, request: ConfirmEpoch, now: Instant) -> list[Decision]:
        evicted = self.time_out_oldest(now.monotonic_ms) if len(self.tasks) == CHECKS_MAX else []
        return evicted + self.start(self._confirm(source, request.id), now.monotonic_ms)

    def _confirm(self, source: Source, id: int) -> Task:
        topology = self._reconfiguration.topology
        groups = [[voter.node for voter in group] for group in topology.group_voters()]
        epochs: dict[NodeId, int] = {}

        def is_decided(reply: Reply) -> bool:
            if isinstance(reply.message, EpochAnswer):
                epochs[reply.node] = reply.message.epoch
            return is_majority(groups, epochs)

        voters = tuple(voter.node for voter in topology.deciders)
        query = Broadcast(voters, EpochQuery(EPOCH_QUERY, next(self._ids)))
        try:
            yield Ask([query], TIMEOUT_MS + self._reconfiguration.longest_round_trip_ms, is_decided)
            failure = _DIFFERENT if is_majority(groups, epochs) else _UNCONFIRMED
        except Interrupted:
            failure = _DIFFERENT
        agrees = is_majority(groups, [node for node in epochs if epochs[node] == topology.epoch])
        yield Send(source, EpochConfirmed(EPOCH_CONFIRMED, id) if agrees else failed(id, failure))

    def _answer(self, source: NodeId, query: EpochQuery, now: Instant) -> list[Effect]:
        """A node that has lost its disk may have forgotten an epoch, so it does not count."""
        if not self._reconfiguration.is_voter:
            return []
        epoch = self._reconfiguration.topology.epoch
        return [Send(source, EpochAnswer(EPOCH_ANSWER, query.id, epoch))]
