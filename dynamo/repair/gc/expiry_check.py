"""Reads a batch of expired items from other owners (design/records.md#deleting-expired-values).

    ReplicaGets of digests ─▶ all equal: confirmed
                           └▶ otherwise: ReplicaGets of records ─▶ confirmed with those

Invariant: a touch is acknowledged before the old expiry, so the merge of all owners' records, read
after the expiry, includes it. No Merkle roots need to match, which under load or on a full disk
they may never do.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial

from dynamo.component import Decision
from dynamo.due_job import Rows
from dynamo.exchanges import Ask, Exchanges, Steps, Task, is_refusal
from dynamo.messages.batch import REPLICA_GETS, ReplicaGets, ReplicaRecords
from dynamo.messages.events import Broadcast
from dynamo.messages.registry import Message
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import DIGEST_BYTES

TIMEOUT_MS = 2000.0
"""A check is then abandoned, and its items are retried later."""

Copies = dict[NodeId, bytes | None]
"""An item's record on each owner that did not refuse it; None if it has none."""
BuildRequest = Callable[[int, int, tuple[ItemKey, ...]], Message]
"""Takes the id, the number of digests and the keys."""
_READ_REPLICAS: BuildRequest = partial(ReplicaGets, REPLICA_GETS)


class ExpiryCheck(Exchanges):
    def __init__(self, tag: int, next_id: Callable[[], int], interval_ms: float) -> None:
        """`tag` is that of the ids from `next_id`. `interval_ms` is the exchange interval."""
        super().__init__()
        self.tag, self.next_id, self._interval_ms = tag, next_id, interval_ms
        self.items_in_flight = 0
        self._usable_ms: dict[NodeId, float] = {}
        """When each linked peer may be asked: an interval after its link opened, which lets hints
        arrive first, and after it failed a check."""
        self._failed_until_ms: dict[NodeId, float] = {}

    def is_responsive(self, node: NodeId, now_ms: float) -> bool:
        """Return whether a peer is linked, and has failed no check for an interval."""
        return node in self._usable_ms and self._failed_until_ms.get(node, now_ms) <= now_ms

    def may_ask(self, nodes: Sequence[NodeId], now_ms: float) -> bool:
        return all(node in self._usable_ms and self._usable_ms[node] <= now_ms for node in nodes)

    def run(self, rows: Rows, expire: Callable[[Rows], Steps[Collection[ItemKey]]]) -> Task:
        """Repeat `expire` with the rows whose keys it has not returned, until it returns none."""
        count = len(rows)
        self.items_in_flight += count
        while rows and (done := (yield from expire(rows))):
            rows = [row for row in rows if row[0] not in done]
        self.items_in_flight -= count

    def read(
        self, rows: Rows, nodes: tuple[NodeId, ...], request: BuildRequest = _READ_REPLICAS
    ) -> Steps[dict[ItemKey, Copies]]:
        """Read items whose expiry has passed on every clock: as many as fit in one response."""
        keys = tuple([key for key, _ in rows])
        if not (nodes and keys):
            return {key: {} for key in keys}
        items: dict[ItemKey, Copies] = {}
        for local in [data for _, data in rows], []:
            message = request(self.next_id(), len(local), keys)
            if responses := (yield from self.ask(nodes, message, ReplicaRecords)):
                confirmed, keys = _compare(keys, local, responses)
                items |= confirmed
            if not (responses and keys):
                break
        return items

    def ask[Response](
        self, nodes: tuple[NodeId, ...], request: Message, kind: type[Response]
    ) -> Steps[dict[NodeId, Response]]:
        """Return the responses of all the nodes, or none."""
        ask = Ask([Broadcast(nodes, request)], TIMEOUT_MS, is_refusal)
        yield ask
        found = {each.node: each.message for each in ask.replies if isinstance(each.message, kind)}
        for node in [each.node for each in ask.replies if each.cause] or ask.list_silent():
            if node in self._usable_ms:
                self._usable_ms[node] = self._failed_until_ms[node] = (
                    self.now_ms + self._interval_ms
                )
        return found if len(found) == len(nodes) else {}

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        for node in up:
            self._usable_ms.setdefault(node, now_ms + self._interval_ms)
        return super().advance(up, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        self._usable_ms.pop(node, None)
        return super().lost(node, reason, now_ms)


def _compare(
    keys: tuple[ItemKey, ...], local: Sequence[bytes], responses: dict[NodeId, ReplicaRecords]
) -> tuple[dict[ItemKey, Copies], tuple[ItemKey, ...]]:
    """Return the items whose copies are known, and those whose records are needed.

    `local` has the local records if their digests were requested.
    """
    answered = min([len(response.found) for response in responses.values()])
    confirmed: dict[ItemKey, Copies] = {}
    undecided = list(keys[answered:])
    for at, key in enumerate(keys[:answered]):
        found = {node: each.found[at] for node, each in responses.items() if at not in each.refused}
        if not local:
            confirmed[key] = found
        elif all(digest in (None, local[at][:DIGEST_BYTES]) for digest in found.values()):
            confirmed[key] = {node: digest and local[at] for node, digest in found.items()}
        else:
            undecided.append(key)
    return confirmed, tuple(undecided)
