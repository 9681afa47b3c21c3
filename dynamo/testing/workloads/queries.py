"""The query workload: paged range reads of one partition key, among writes and deletes.

Keys must appear once and in order. Each item is checked like a get that began when the query did.
"""

from collections.abc import Callable
from random import Random

from dynamo.messages.query import QueryResponse
from dynamo.model.keys import partition_of_key
from dynamo.model.ranges import RangeScan, build_query_range
from dynamo.model.types import ItemKey, TableId
from dynamo.testing.checkers.history import BLIND, Context, KeyHistory, Read
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.client import RETRY_MS, Client

QUERY_ITEMS = 12
PAGE_ITEMS = (1, 2, 3, 5)
THINK_MS = 8.0
TRIES_MAX = 4
"""Attempts per page."""
WRITE_SHARE, DELETE_SHARE = 0.5, 0.25
"""The share of writes among all steps, and of deletes among these."""


class QueryClient:
    """One client's loop of queries and writes."""

    def __init__(
        self, client: Client, histories: list[KeyHistory], should_stop: Callable[[], bool]
    ) -> None:
        """`histories` are the items of one partition key, in sort key order."""
        self._client, self._histories, self._should_stop = client, histories, should_stop
        self._think_rng: Random = client.world.rng(f"{client.name} thinks")
        self._contexts: dict[str, Context] = {}
        self._steps = 0
        self.done = False

    def begin(self) -> None:
        """Schedule the next step after a think time."""
        self._client.world.at(self._think_rng.expovariate(1 / THINK_MS), self._step)

    def _step(self) -> None:
        if self._should_stop():
            self.done = True
            return
        self._steps += 1
        client = self._client
        client.rng = rng = client.world.rng(f"{client.name} step {self._steps}")
        if rng.random() < WRITE_SHARE:
            self._write(rng.choice(self._histories), rng)
        else:
            _Query(client, self._histories, rng, self._contexts, self.begin).fetch_page()

    def _write(self, history: KeyHistory, rng: Random) -> None:
        payload = f"{self._client.name}-{self._steps}".encode()
        is_delete = rng.random() < DELETE_SHARE

        def then(context: Context | None) -> None:
            if context is not None:
                self._contexts[history.name] = context
            self.begin()

        context = self._contexts.get(history.name, BLIND)
        self._client.write(history, None if is_delete else payload, context, then)


class _Query:
    """One query, across its pages and retries."""

    def __init__(
        self,
        client: Client,
        histories: list[KeyHistory],
        rng: Random,
        contexts: dict[str, Context],
        then: Callable[[], None],
    ) -> None:
        """The contexts of returned items are stored in `contexts`."""
        self._client, self._contexts, self._then = client, contexts, then
        self._limit = rng.choice(PAGE_ITEMS)
        first, last = sorted(rng.choices(range(len(histories)), k=2))
        if rng.random() < 0.5:
            first, last = 0, len(histories) - 1
        in_range, now = histories[first : last + 1], client.world.now
        self._reads: dict[ItemKey, tuple[KeyHistory, Read]] = {
            client.item(history): (history, history.begin_read(now)) for history in in_range
        }
        self._scan = build_query_range(
            partition_of_key(client.item(histories[0])),
            TableId(histories[0].table),
            histories[0].key,
            histories[first].sort_key,
            histories[last].sort_key + b"\x00",
            reverse=rng.random() < 0.5,
            sort_key_bytes_max=client.sort_key_bytes_max,
        )
        self._found: dict[ItemKey, tuple[tuple[bytes, ...], bytes]] = {}
        self._tries = 0

    def fetch_page(self) -> None:
        self._tries += 1
        self._client.read_page(self._scan.span, self._limit, self._on_response)

    def _on_response(self, page: QueryResponse | None) -> None:
        if page is None:
            if self._tries < TRIES_MAX:
                self._client.world.at(RETRY_MS, self.fetch_page)
            else:
                self._client.counts["query failed"] += 1
                self._then()
            return
        keys = [key for key, *_ in page.items]
        if not self._scan.span.holds(keys) or len(keys) > self._limit:
            raise Violation(f"{self._client.name} got an invalid page of {self._scan.span}: {keys}")
        self._found |= {key: (payloads, context) for key, payloads, context in page.items}
        left: RangeScan | None = self._scan.behind(page.upto)
        if left is None:
            self._check()
        else:
            self._scan, self._tries = left, 0
            self.fetch_page()

    def _check(self) -> None:
        if unexpected := next((key for key in self._found if key not in self._reads), None):
            raise Violation(f"{self._client.name} read {unexpected!r}, which was never written")
        for key, (history, read) in self._reads.items():
            payloads, token = self._found.get(key, ((), b""))
            context = self._client.verify_read(history, read, payloads, 0, token)
            if token:
                self._contexts[history.name] = context
        self._client.counts["query ok"] += 1
        self._then()
