"""Confirms with all co-owners that a batch of values has expired (decision 028).

    ReplicaGets of digests ─▶ all equal: confirmed
                           └▶ otherwise: ReplicaGets of records ─▶ confirmed with those

Invariant: a touch is acknowledged before the old expiry, so the merge of all owners' records, read
after the expiry, includes it. No Merkle roots need to match, which under load or on a full disk
they may never do.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from dynamo.component import Component
from dynamo.messages.batch import REPLICA_GETS, ReplicaGets, ReplicaRecords
from dynamo.messages.events import Broadcast, Effect
from dynamo.model.types import ItemKey, NodeId

TIMEOUT_MS = 2000.0
"""A check is then abandoned, and its items are retried later."""

Reap = Callable[[dict[ItemKey, list[bytes]]], list[Effect]]
"""Deletes the expired values of some items, given the co-owners' differing records of each."""


class _Check(NamedTuple):
    keys: tuple[ItemKey, ...]
    digests: Sequence[bytes]
    """Those of the local records; empty if whole records were requested."""
    co_owners: tuple[NodeId, ...]
    reap: Reap
    until_ms: float
    responses: dict[NodeId, ReplicaRecords]


class ExpiryCheck(Component):
    def __init__(self, tag: int, next_id: Callable[[], int], interval_ms: float) -> None:
        """`tag` is that of the ids from `next_id`. `interval_ms` is the exchange interval."""
        self.tag, self._next_id, self._interval_ms = tag, next_id, interval_ms
        self._checks: dict[int, _Check] = {}
        self._usable_ms: dict[NodeId, float] = {}
        """When each linked peer may be asked: an interval after its link opened, which lets hints
        arrive first, and after it failed a check."""

    def may_ask(self, nodes: Sequence[NodeId], now_ms: float) -> bool:
        return all(node in self._usable_ms and self._usable_ms[node] <= now_ms for node in nodes)

    def begin(
        self,
        keys: tuple[ItemKey, ...],
        digests: Sequence[bytes],
        co_owners: tuple[NodeId, ...],
        reap: Reap,
        now_ms: float,
    ) -> Effect:
        """Read from all co-owners items whose expiry has passed on every clock."""
        id = self._next_id()
        self._checks[id] = _Check(keys, digests, co_owners, reap, now_ms + TIMEOUT_MS, {})
        return Broadcast(co_owners, ReplicaGets(REPLICA_GETS, id, len(digests), keys))

    def count_items(self, now_ms: float) -> int:
        """Abandon the checks that have timed out, and return the number of items in the others."""
        for id, check in list(self._checks.items()):
            for node in check.co_owners if check.until_ms <= now_ms else ():
                if node not in check.responses:
                    self.refused(node, id, "timeout", now_ms)
        return sum([len(check.keys) for check in self._checks.values()])

    def waits_for(self, id: int) -> bool:
        return id in self._checks

    def on_records(self, node: NodeId, message: ReplicaRecords, now_ms: float) -> list[Effect]:
        check = self._checks.get(message.id)
        if check is None or node not in check.co_owners:
            return []
        check.responses[node] = message
        if len(check.responses) < len(check.co_owners):
            return []
        del self._checks[message.id]
        confirmed, undecided = _compare(check)
        effects = check.reap(confirmed) if confirmed else []
        if undecided and (check.digests or confirmed):
            effects.append(self.begin(undecided, (), check.co_owners, check.reap, now_ms))
        return effects

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        for node in up:
            self._usable_ms.setdefault(node, now_ms + self._interval_ms)
        return []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        if self._checks.pop(id, None) is not None and node in self._usable_ms:
            self._usable_ms[node] = now_ms + self._interval_ms
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._usable_ms.pop(node, None)
        self._checks = {id: each for id, each in self._checks.items() if node not in each.co_owners}
        return []


def _compare(check: _Check) -> tuple[dict[ItemKey, list[bytes]], tuple[ItemKey, ...]]:
    """Return the confirmed items, and those whose records are needed. Refused ones are omitted."""
    responses = check.responses.values()
    refused = {at for response in responses for at in response.refused}
    answers = list(zip(*[response.found for response in responses], strict=False))
    confirmed: dict[ItemKey, list[bytes]] = {}
    undecided = list(check.keys[len(answers) :])
    for at, (key, found) in enumerate(zip(check.keys, answers, strict=False)):
        if at in refused:
            continue
        if not check.digests:
            confirmed[key] = [record for record in found if record is not None]
        elif found.count(check.digests[at]) == len(found):
            confirmed[key] = []
        else:
            undecided.append(key)
    return confirmed, tuple(undecided)
