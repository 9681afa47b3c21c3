"""A change stream consumer that must receive every version of every strong item, in order.

It fetches changed keys, then their versions, and sometimes restarts from its last cursor. Version
numbers reveal gaps at once, except after a deletion that may have been collected. At the end, every
write that began after the stream did must have been delivered with the right payload.
"""

from collections import Counter, deque
from collections.abc import Callable
from typing import Any

from dynamo.errors import Code
from dynamo.messages.kv import FAILED
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.messages.strong import BallotFields
from dynamo.messages.versions import STRONG_VERSIONS, StrongVersions, VersionsResponse
from dynamo.model.types import ItemKey
from dynamo.strong.register import Verdict
from dynamo.testing.checkers.registers import collects_tombstones
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls
from dynamo.testing.workloads.strong.items import DEADLINE_MS, TIMEOUT_MS, ItemHistory

RETRY_MS = 20.0
RESTART_SHARE = 0.1
"""The probability, per page, that the consumer restarts and keeps only its cursor."""
STALL_SHARE = 0.1
"""The probability, per page, that it stalls long enough for resting items to be collected."""
UNKNOWN: BallotFields = (0, 0, "")


class StrongWatcher:
    """One consumer, across its restarts."""

    def __init__(
        self, cluster: Cluster, number: int, histories: list[ItemHistory], counts: Counter[str]
    ) -> None:
        self.name, self._cluster, self._counts = f"f{number}", cluster, counts
        self._world = cluster.world
        self._rng = cluster.world.rng(f"strong follower {number}")
        self._calls = Calls(cluster, self.name)
        self._items = {cluster.item(each.table, each.key): each for each in histories}
        self._table = histories[0].table
        self._may_collect = collects_tombstones(cluster)
        self._cursor = self._next_cursor = b""
        self._since_ms = 0.0
        """Writes that began after this time must be delivered."""
        self._pending: deque[tuple[ItemKey, BallotFields]] = deque()
        self._known: dict[ItemKey, tuple[int, BallotFields]] = {}
        """The last version and ballot received since the last restart."""
        self._delivered: dict[ItemKey, dict[int, bytes | None]] = {key: {} for key in self._items}
        """Payloads by version, since the last cursor reset."""
        self._draining = self.done = False

    def begin(self) -> None:
        self._advance()

    def end(self) -> None:
        """Stop once caught up. Call after the cluster has healed."""
        self._draining = True

    def check(self) -> None:
        """Raise Violation if a write was not delivered, or was delivered with another payload."""
        for key, history in self._items.items():
            delivered = self._delivered[key]
            for call in history.calls:
                if call.result is None or call.result.verdict is not Verdict.APPLIED:
                    continue
                version, payload = call.result.version, call.request.payload
                if delivered.get(version, payload) != payload:
                    raise Violation(f"{self.name} received {delivered[version]!r} for {call}")
                if call.began > self._since_ms and version not in delivered:
                    raise Violation(f"{self.name} missed a write of {history.key!r}: {call}")

    def _advance(self) -> None:
        if self._pending:
            self._ask_versions(*self._pending[0])
            return
        self._cursor = self._next_cursor
        if self._rng.random() < RESTART_SHARE:
            self._known = {}
        watch = Watch(WATCH, self._calls.next_id(), DEADLINE_MS, self._table, self._cursor)
        self._ask(watch, self._on_page)

    def _ask(self, message: Any, then: Callable[[Any], None]) -> None:
        """Send to any member, and retry the current step later on failure."""

        def on_response(response: Any) -> None:
            if response in (LOST, UNREACHABLE) or response.kind == FAILED:
                if response not in (LOST, UNREACHABLE) and response.code == Code.CURSOR_TOO_OLD:
                    self._reset_cursor()
                self._world.at(RETRY_MS, self._advance)
            else:
                then(response)

        node = self._rng.choice(self._cluster.topology.members)
        self._calls.call(node, message, on_response, TIMEOUT_MS)

    def _reset_cursor(self) -> None:
        self._counts["cursor too old"] += 1
        self._next_cursor = b""
        self._pending.clear()
        self._known = {}
        self._delivered = {key: {} for key in self._items}

    def _on_page(self, page: WatchResponse) -> None:
        if not self._cursor:
            self._since_ms = self._world.now
        if self._draining and self._cursor and not (page.keys or page.left):
            self.done = True
            return
        self._next_cursor = page.cursor
        self._pending.extend(zip(page.keys, page.marks, strict=True))
        if self._pending and self._rng.random() < RESTART_SHARE:  # restart in mid-page
            for _ in range(self._rng.randrange(len(self._pending))):
                self._pending.pop()
            self._next_cursor, self._known = self._cursor, {}
        rest_ms = next(iter(self._items.values())).rest_ms
        if rest_ms and self._pending and self._rng.random() < STALL_SHARE:
            self._world.at(2 * rest_ms * self._rng.random(), self._advance)
        else:
            self._advance()

    def _ask_versions(self, key: ItemKey, mark: BallotFields) -> None:
        _, known = self._known.get(key, (0, UNKNOWN))
        if UNKNOWN < mark <= known:
            self._pending.popleft()
            self._advance()
            return
        message = StrongVersions(
            STRONG_VERSIONS,
            self._calls.next_id(),
            DEADLINE_MS,
            0,
            self._table,
            self._items[key].key,
            b"",
            self._cursor,
            known,
            mark,
        )
        self._ask(message, lambda response: self._on_versions(key, response))

    def _on_versions(self, key: ItemKey, response: VersionsResponse) -> None:
        last, _ = self._known.get(key, (0, UNKNOWN))
        delivered, history = self._delivered[key], self._items[key]
        for number, payload in response.versions:
            if number <= last:
                continue
            newest = max(delivered, default=number)
            if number > newest + 1 and not (self._may_collect and delivered[newest] is None):
                raise Violation(
                    f"{self.name} got version {number} of {history.key!r} after {newest}"
                )
            if delivered.setdefault(number, payload) != payload:
                raise Violation(f"{history.key!r} was {delivered[number]!r} and is {payload!r}")
            self._counts["versions delivered"] += 1
            last = number
        self._known[key] = last, response.upto
        if not response.left:
            self._pending.popleft()
        self._advance()
