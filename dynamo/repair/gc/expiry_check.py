"""Reads a batch of expired items from other owners (design/records.md#deleting-expired-values).

    ReplicaGets of digests ─▶ all equal: confirmed
                           └▶ otherwise: ReplicaGets of records ─▶ confirmed with those

Invariant: a touch is acknowledged before the old expiry, so the merge of all owners' records, read
after the expiry, includes it. No Merkle roots need to match, which under load or on a full disk
they may never do.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from dynamo.component import Component
from dynamo.messages.anti_entropy import GcSafetyResponse
from dynamo.messages.batch import REPLICA_GETS, REPLICA_RECORDS, ReplicaGets, ReplicaRecords
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.registry import Message
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import DIGEST_BYTES

TIMEOUT_MS = 2000.0
"""A check is then abandoned, and its items are retried later."""

Copies = dict[NodeId, bytes | None]
"""An item's record on each owner that did not refuse it; None if it has none."""
Reap = Callable[[dict[ItemKey, Copies]], list[Effect]]
"""Deletes or strips the expired values of some items."""
BuildRequest = Callable[[int, int, tuple[ItemKey, ...]], Message]
"""Takes the id, the number of digests and the keys."""
_READ_REPLICAS: BuildRequest = partial(ReplicaGets, REPLICA_GETS)


class _Check(NamedTuple):
    keys: tuple[ItemKey, ...]
    local: Sequence[bytes]
    """The local records, whose digests were requested; empty if whole records were."""
    co_owners: tuple[NodeId, ...]
    reap: Reap
    until_ms: float
    responses: dict[NodeId, ReplicaRecords]
    request: BuildRequest


class ExpiryCheck(Component):
    def __init__(self, tag: int, next_id: Callable[[], int], interval_ms: float) -> None:
        """`tag` is that of the ids from `next_id`. `interval_ms` is the exchange interval."""
        self.tag, self._next_id, self._interval_ms = tag, next_id, interval_ms
        self._checks: dict[int, _Check] = {}
        self._usable_ms: dict[NodeId, float] = {}
        """When each linked peer may be asked: an interval after its link opened, which lets hints
        arrive first, and after it failed a check."""
        self._failed_until_ms: dict[NodeId, float] = {}

    def is_responsive(self, node: NodeId, now_ms: float) -> bool:
        """Return whether a peer is linked, and has failed no check for an interval."""
        return node in self._usable_ms and self._failed_until_ms.get(node, now_ms) <= now_ms

    def may_ask(self, nodes: Sequence[NodeId], now_ms: float) -> bool:
        return all(node in self._usable_ms and self._usable_ms[node] <= now_ms for node in nodes)

    def begin(
        self,
        keys: tuple[ItemKey, ...],
        local: Sequence[bytes],
        co_owners: tuple[NodeId, ...],
        reap: Reap,
        now_ms: float,
        request: BuildRequest = _READ_REPLICAS,
    ) -> Effect:
        """Read from these co-owners items whose expiry has passed on every clock."""
        id = self._next_id()
        self._checks[id] = _Check(keys, local, co_owners, reap, now_ms + TIMEOUT_MS, {}, request)
        return Broadcast(co_owners, request(id, len(local), keys))

    def count_items(self, now_ms: float) -> int:
        """Abandon the checks that have timed out, and return the number of items in the others."""
        for id, check in list(self._checks.items()):
            if check.until_ms <= now_ms:
                del self._checks[id]
                for node in set(check.co_owners).difference(check.responses):
                    self._record_failure(node, now_ms)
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
        if undecided and (check.local or confirmed):
            effects.append(
                self.begin(undecided, (), check.co_owners, check.reap, now_ms, check.request)
            )
        return effects

    def on_safety_response(
        self, node: NodeId, message: GcSafetyResponse, now_ms: float
    ) -> list[Effect]:
        """A member that was asked without keys has none of the items, or else refuses them all."""
        count = len(self._checks[message.id].keys)
        refused = () if message.places else tuple(range(count))
        records = ReplicaRecords(REPLICA_RECORDS, message.id, (None,) * count, refused)
        return self.on_records(node, records, now_ms)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        for node in up:
            self._usable_ms.setdefault(node, now_ms + self._interval_ms)
        return []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        if self._checks.pop(id, None) is not None:
            self._record_failure(node, now_ms)
        return []

    def _record_failure(self, node: NodeId, now_ms: float) -> None:
        if node in self._usable_ms:
            self._usable_ms[node] = self._failed_until_ms[node] = now_ms + self._interval_ms

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._usable_ms.pop(node, None)
        self._checks = {id: each for id, each in self._checks.items() if node not in each.co_owners}
        return []


def _compare(check: _Check) -> tuple[dict[ItemKey, Copies], tuple[ItemKey, ...]]:
    """Return the items whose copies are known, and those whose records are needed."""
    responses = check.responses
    answered = min([len(response.found) for response in responses.values()])
    confirmed: dict[ItemKey, Copies] = {}
    undecided = list(check.keys[answered:])
    for at, key in enumerate(check.keys[:answered]):
        found = {node: each.found[at] for node, each in responses.items() if at not in each.refused}
        if not check.local:
            confirmed[key] = found
        elif all(digest in (None, check.local[at][:DIGEST_BYTES]) for digest in found.values()):
            confirmed[key] = {node: digest and check.local[at] for node, digest in found.items()}
        else:
            undecided.append(key)
    return confirmed, tuple(undecided)
