"""Simulated clients who read many items in order, while they and others write and delete them.

    shelf/00 shelf/01 ... shelf/11     one partition key of the first table, read in small pages

A query is held to what a read of each of its items would be, begun when the query was: what was
acknowledged by then is in it, unless something replaced it. Besides, its keys are in order, each
once. Everything that a browser does draws from generators of its own, so that runs without any stay
as they are.
"""

from collections.abc import Callable
from random import Random

from dynamo.messages.query import QueryResponse
from dynamo.model.keys import partition_of_key
from dynamo.model.ranges import RangeScan, query_of
from dynamo.model.types import ItemKey, TableId
from dynamo.testing.checkers.history import BLIND, Context, KeyHistory, Read
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.client import RETRY_MS, Client

SHELF_ITEMS = 12
PAGE_ITEMS = (1, 2, 3, 5)
THINK_MS = 8.0
TRIES_MAX = 4
"""So often a page is asked for; then the query is given up."""
WRITES, DELETES = 0.5, 0.25
"""The share of writes among all steps, and of deletes among these."""


class Browser:
    """One client's loop."""

    def __init__(
        self, client: Client, shelf: list[KeyHistory], is_over: Callable[[], bool]
    ) -> None:
        """`shelf`: items of one partition key, in their order; `is_over`: when to begin no more."""
        self._client, self._shelf, self._is_over = client, shelf, is_over
        self._thinking: Random = client.world.rng(f"{client.name} thinks")
        self._contexts: dict[str, Context] = {}
        self._steps = 0
        self.done = False

    def begin(self) -> None:
        """The next step, after a moment's thought."""
        self._client.world.at(self._thinking.expovariate(1 / THINK_MS), self._step)

    def _step(self) -> None:
        if self._is_over():
            self.done = True
            return
        self._steps += 1
        client = self._client
        client.rng = rng = client.world.rng(f"{client.name} step {self._steps}")
        if rng.random() < WRITES:
            self._write(rng.choice(self._shelf), rng)
        else:
            _Query(client, self._shelf, rng, self._contexts, self.begin).ask()

    def _write(self, history: KeyHistory, rng: Random) -> None:
        payload = f"{self._client.name}-{self._steps}".encode()
        gone = rng.random() < DELETES

        def then(context: Context | None) -> None:
            if context is not None:
                self._contexts[history.name] = context
            self.begin()

        context = self._contexts.get(history.name, BLIND)
        self._client.write(history, None if gone else payload, context, then)


class _Query:
    """One query, through all its pages and tries."""

    def __init__(
        self,
        client: Client,
        shelf: list[KeyHistory],
        rng: Random,
        contexts: dict[str, Context],
        then: Callable[[], None],
    ) -> None:
        """`contexts`: takes those of what is found."""
        self._client, self._contexts, self._then = client, contexts, then
        self._limit = rng.choice(PAGE_ITEMS)
        first, last = sorted(rng.choices(range(len(shelf)), k=2))
        if rng.random() < 0.5:
            first, last = 0, len(shelf) - 1
        wanted, now = shelf[first : last + 1], client.world.now
        self._reads: dict[ItemKey, tuple[KeyHistory, Read]] = {
            client.item(history): (history, history.begin_read(now)) for history in wanted
        }
        self._walk = query_of(
            partition_of_key(client.item(shelf[0])),
            TableId(shelf[0].table),
            shelf[0].key,
            shelf[first].sort_key,
            shelf[last].sort_key + b"\x00",
            reverse=rng.random() < 0.5,
            sort_key_bytes_max=client.sort_key_bytes_max,
        )
        self._found: dict[ItemKey, tuple[tuple[bytes, ...], bytes]] = {}
        self._tries = 0

    def ask(self) -> None:
        """The next page."""
        self._tries += 1
        self._client.read_page(self._walk.span, self._limit, self._answered)

    def _answered(self, page: QueryResponse | None) -> None:
        if page is None:
            if self._tries < TRIES_MAX:
                self._client.world.at(RETRY_MS, self.ask)
            else:
                self._client.counts["query failed"] += 1
                self._then()
            return
        keys = [key for key, *_ in page.items]
        if not self._walk.span.holds(keys) or len(keys) > self._limit:
            raise Violation(f"{self._client.name} is shown {keys}, not in {self._walk.span}")
        self._found |= {key: (payloads, context) for key, payloads, context in page.items}
        left: RangeScan | None = self._walk.behind(page.upto)
        if left is None:
            self._check()
        else:
            self._walk, self._tries = left, 0
            self.ask()

    def _check(self) -> None:
        """All was told: is it what reads of all these items would be?"""
        if stranger := next((key for key in self._found if key not in self._reads), None):
            raise Violation(f"{self._client.name} is shown {stranger!r}, which nobody wrote")
        for key, (history, read) in self._reads.items():
            payloads, token = self._found.get(key, ((), b""))
            context = self._client.shown(history, read, payloads, 0, token)
            if token:
                self._contexts[history.name] = context
        self._client.counts["query ok"] += 1
        self._then()
