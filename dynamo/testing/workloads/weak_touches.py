"""Checks that a touch with `w=1` outlives the expiry on the owners that missed it.

Each client writes items and touches them shortly before their expiry. The tables have W=N, so a
touch reads one owner, and succeeds on an isolated one. The run must lose no disk.

See design/records.md#touches.
"""

from collections import Counter
from typing import Any

from dynamo.config import TableConfig
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.messages.kv import PUT, Put
from dynamo.messages.ttl import FOREVER_MS, TOUCH, Touch
from dynamo.model.pr import NO_PR
from dynamo.model.types import TableId
from dynamo.testing.checkers.history import KeyHistory
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.workloads.ttl import TTL_SKEW_MS, TtlClient

WEAK_TOUCH_TABLES = (
    TableConfig("touched", TableId(92), 3, 1, 3, "siblings"),
    TableConfig("touched-lww", TableId(93), 3, 1, 3, "lww"),
    TableConfig("touched-page", TableId(94), 3, 1, 3, "crdt"),
)
TTL_MS, EXTENSIONS_MS = 1500, (3_600_000, FOREVER_MS)
PAYLOAD = encode_change(Entry((), Kind.SET, b"life value"))


class WeakTouchClient(TtlClient):
    first_client = 1700

    def __init__(self, number: int, cluster: Cluster, counts: Counter[str], values: int) -> None:
        self.table = WEAK_TOUCH_TABLES[number % len(WEAK_TOUCH_TABLES)]
        super().__init__(number, cluster, counts, values)
        self._touched: list[KeyHistory] = []

    def is_stored(self) -> bool:
        return False  # even a failed touch may keep its value

    def keeps_touched(self) -> bool:
        return all(all(self._find_copies(history)) for history in self._touched)

    def _head(self) -> tuple[Any, ...]:
        """Accept any epoch. Requests are not retried, and the ring may change between any two."""
        id, deadline_ms, _, *item = super()._head()
        return (id, deadline_ms, 0, *item)

    def _act(self) -> None:
        self.values += 1
        if self.is_done():
            return
        key = f"{self.name} {self.values}".encode()
        self._history = KeyHistory(self.table.id, self.table.conflict_rule, key)
        written = None, PAYLOAD, self._operation(), 1, False, False, TTL_MS
        wait_ms = TTL_MS - self.rng.uniform(1, 3) * TTL_SKEW_MS
        self._send(
            Put._make((PUT, *self._head(), *written)), lambda _: self.world.at(wait_ms, self._touch)
        )

    def _touch(self) -> None:
        def on_response(response: Any) -> None:
            if self._record_response(response, "weak touch") and response.found:
                self._touched.append(self._history)
            self.next()

        ttl_ms = self.rng.choice(EXTENSIONS_MS)
        self._send(Touch._make((TOUCH, *self._head(), ttl_ms, 1, 0, b"", NO_PR)), on_response)
