"""The strong-table scenario with range reads in place of most gets.

An item that a page returns or omits enters the history as a read, so the linearizability checker
covers queries. Some start in the preceding partition, and so may skip the item's as empty.
"""

from collections.abc import Callable
from typing import Any

from dynamo.messages.query import QUERY_KEYS, QueryKeys, QueryResponse
from dynamo.model.keys import item_key, partition_of_key, table_bounds
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.hashing import partition_of, token_of
from dynamo.strong.register import Verdict
from dynamo.testing.checkers.register_model import RegisterRequest, RegisterResult
from dynamo.testing.cluster.store import Violation
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.runner.strong_scenario import CLIENTS, StrongScenario, draw_strong_config
from dynamo.testing.workloads.strong.items import DEADLINE_MS, TIMEOUT_MS, ItemHistory, StrongClient

QUERY_SHARE, PRECEDING_SHARE = 0.8, 0.3
PAGE_LIMIT = 100
THINK_MS = 80.0
"""Long enough that items are often idle; a page cannot resolve one that is being written."""


class QueryingClient(StrongClient):
    """A client that usually reads an item by querying its partition."""

    def read(
        self, history: ItemHistory, then: Callable[[bool], None], node: NodeId | None = None
    ) -> None:
        """Read an item, with a get if the page leaves it unresolved."""
        get = super().read
        if self._rng.random() >= QUERY_SHARE:
            get(history, then, node)
            return
        began, table = self._world.now, history.table
        partition = partition_of(token_of(table, history.key), self._cluster.config.partitions)
        key = item_key(partition, table, history.key, b"")
        first = PartitionId(max(0, partition - (self._rng.random() < PRECEDING_SHARE)))

        def on_response(page: Any) -> None:
            if not isinstance(page, QueryResponse):
                self._counts["query failed"] += 1
                then(False)
                return
            last = partition_of_key(page.upto) if page.upto else first
            if page.upto and last == first:
                raise Violation(f"a page of {len(page.items)} items is truncated")
            if last < partition:
                get(history, then, node)
                return
            self._counts["query skipped"] += first < partition
            item = next((each for each in page.items if each[0] == key), None)
            if item is None:
                self._counts["query omitted"] += 1
                result = RegisterResult(Verdict.READ, 0, None)
            else:
                _, payloads, version = item
                if not payloads:
                    self._counts["query unresolved"] += 1
                    get(history, then, node)
                    return
                self._counts["query resolved"] += 1
                result = RegisterResult(Verdict.READ, int.from_bytes(version, "big"), payloads[0])
            self._record_call(history, began, RegisterRequest(is_read=True), result)
            then(True)

        after, until = table_bounds(first, table)
        id = self._calls.next_id()
        query = QueryKeys(QUERY_KEYS, id, DEADLINE_MS, 0, after, until, False, PAGE_LIMIT)
        coordinator = node or self._rng.choice(self._cluster.topology.members)
        self._calls.call(coordinator, query, on_response, TIMEOUT_MS)

    def _end(self, history: ItemHistory) -> None:
        history.in_flight -= 1
        self._world.at(THINK_MS * self._rng.random(), self.work)


class StrongQueryScenario(StrongScenario):
    """One seeded run with querying clients."""

    def __init__(self, seed: int, config: ScenarioConfig | None = None) -> None:
        super().__init__(seed, (config or draw_strong_config(seed))._replace(watchers=0))
        self._clients = [
            QueryingClient(self._cluster, number, self.histories, self._counts)
            for number in range(CLIENTS)
        ]
