"""Simulated followers of strong items: each version of every item, in order, none left out.

    cursor ─▶ any node ─▶ items that were written ─▶ any node ─▶ versions of each ─▶ cursor ...
       too old? a new cursor          now and then all is forgotten but the last cursor

Versions have numbers, so a gap is seen at once. What a number held is compared with what the client
was told who made it; and in the end every change that was begun after a follower must be among what
he was told. A follower draws from a generator of its own.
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
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls
from dynamo.testing.workloads.strong import DEADLINE_MS, PATIENCE_MS, ItemHistory

RETRY_MS = 20.0
FORGETS = 0.1
"""How often a page is the last one of a process; the next goes on from its cursor."""
UNKNOWN: BallotFields = (0, 0, "")


class StrongWatcher:
    """One consumer, through all of its processes."""

    def __init__(
        self, cluster: Cluster, number: int, histories: list[ItemHistory], counts: "Counter[str]"
    ) -> None:
        self.name, self._cluster, self._counts = f"f{number}", cluster, counts
        self._world = cluster.world
        self._rng = cluster.world.rng(f"strong follower {number}")
        self._calls = Calls(cluster, self.name)
        self._items = {cluster.item(each.table, each.key): each for each in histories}
        self._table = histories[0].table
        self._cursor = self._next = b""
        self._since_ms = 0.0
        """What was begun later has to be told."""
        self._left: deque[tuple[ItemKey, BallotFields]] = deque()
        self._known: dict[ItemKey, tuple[int, BallotFields]] = {}
        """What this process was told last."""
        self._told: dict[ItemKey, dict[int, bytes | None]] = {key: {} for key in self._items}
        """Since the last new cursor."""
        self._ends = self.done = False

    def begin(self) -> None:
        """Follow, until told to end."""
        self._go_on()

    def end(self) -> None:
        """Follow until nothing is left to tell; the cluster is healed."""
        self._ends = True

    def check(self) -> None:
        """Raise Violation if a change was not told, or not as its client knows it."""
        for key, history in self._items.items():
            told = self._told[key]
            for call in history.calls:
                if call.told is None or call.told.verdict is not Verdict.APPLIED:
                    continue
                version, payload = call.told.version, call.asked.payload
                if told.get(version, payload) != payload:
                    raise Violation(f"{self.name} was told {told[version]!r} as {call}")
                if call.began > self._since_ms and version not in told:
                    raise Violation(f"{self.name} was never told of {history.key!r}: {call}")

    def _go_on(self) -> None:
        if self._left:
            self._ask_versions(*self._left[0])
            return
        self._cursor = self._next
        if self._rng.random() < FORGETS:
            self._known = {}
        watch = Watch(WATCH, self._calls.next_id(), DEADLINE_MS, self._table, self._cursor)
        self._ask(watch, self._page)

    def _ask(self, message: Any, then: Callable[[Any], None]) -> None:
        """Any member; if it does not answer, what is next is tried again later."""

        def answered(answer: Any) -> None:
            if answer in (LOST, UNREACHABLE) or answer.kind == FAILED:
                if answer not in (LOST, UNREACHABLE) and answer.code == Code.CURSOR_TOO_OLD:
                    self._begin_anew()
                self._world.at(RETRY_MS, self._go_on)
            else:
                then(answer)

        node = self._rng.choice(self._cluster.topology.members)
        self._calls.call(node, message, answered, PATIENCE_MS)

    def _begin_anew(self) -> None:
        """The cursor is too old."""
        self._counts["cursor too old"] += 1
        self._next = b""
        self._left.clear()
        self._known = {}
        self._told = {key: {} for key in self._items}

    def _page(self, page: WatchResponse) -> None:
        if not self._cursor:
            self._since_ms = self._world.now
        if self._ends and self._cursor and not (page.keys or page.left):
            self.done = True
            return
        self._next = page.cursor
        self._left.extend(zip(page.keys, page.marks, strict=True))
        if self._left and self._rng.random() < FORGETS:  # it ends in the middle of a page
            for _ in range(self._rng.randrange(len(self._left))):
                self._left.pop()
            self._next, self._known = self._cursor, {}
        self._go_on()

    def _ask_versions(self, key: ItemKey, mark: BallotFields) -> None:
        _, known = self._known.get(key, (0, UNKNOWN))
        if UNKNOWN < mark <= known:
            self._left.popleft()
            self._go_on()
            return
        place = self._table, self._items[key].key, b""
        asked = STRONG_VERSIONS, self._calls.next_id(), DEADLINE_MS, 0, *place
        message = StrongVersions(*asked, self._cursor, known, mark)
        self._ask(message, lambda answer: self._versions(key, answer))

    def _versions(self, key: ItemKey, answer: VersionsResponse) -> None:
        last, _ = self._known.get(key, (0, UNKNOWN))
        told, history = self._told[key], self._items[key]
        for number, payload in answer.versions:
            if number <= last:
                continue
            if told and number > max(told) + 1:
                raise Violation(
                    f"{self.name} is told version {number} of {history.key!r} after {max(told)}"
                )
            if told.setdefault(number, payload) != payload:
                raise Violation(f"{history.key!r} was {told[number]!r} and is {payload!r}")
            self._counts["versions told"] += 1
            last = number
        self._known[key] = last, answer.upto
        if not answer.left:
            self._left.popleft()
        self._go_on()
