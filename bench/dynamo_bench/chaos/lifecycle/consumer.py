"""A consumer of one table's changes. It must get every change, or be told that it cannot."""

import asyncio
import time

from dynamo_bench.chaos.lifecycle.load import TRANSIENT, TableLoad
from dynamo_bench.chaos.lifecycle.stream_model import StreamModel
from dynamo_bench.chaos.lifecycle.tables.client import TWIN_SUFFIX, Change, Stream, TableClient
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation
from dynamo_client import DynamoError, InvalidRequest

IDLE_S, RETRY_S = 0.08, 0.2


class Consumer:
    def __init__(self, name: str, table: TableLoad, client: TableClient) -> None:
        self.name, self._table, self._client = f"the {name} consumer of {table.name}", table, client
        self._subscription: tuple[Stream, StreamModel] | None = None
        self._last_error = ""
        self._by_position: dict[str, Change] = {}
        """Kept across subscriptions: a reused position makes old checkpoints skip changes."""
        self.may_be_refused = False
        """Whether the current event may end the stream, after which the consumer starts anew."""
        self.lock = asyncio.Lock()
        """Hold it to keep the consumer from starting anew."""

    async def run(self) -> None:
        """Consume until cancelled. A later call resumes from the checkpoint. Raises Violation."""
        if self._subscription is not None:
            for part in self._subscription:
                part.resume()
        while True:
            try:
                await self._consume()
            except DynamoError as error:
                self._tolerate(error)
                await asyncio.sleep(RETRY_S)
            except Violation as violation:
                raise Violation(f"{self.name}: {violation}") from None

    def find_lag(self) -> Problem:
        """Describe why the consumer has not caught up."""
        problem: Problem = "it has no stream"
        if self._subscription is not None:
            problem = self._subscription[1].find_missing(time.time())
        return problem and f"{self.name}: {problem} (last error: {self._last_error or 'none'})"

    async def _consume(self) -> None:
        if self._subscription is None:
            async with self.lock:
                model = StreamModel(self._table.model, self._client.delivery)
                self._subscription = await self._client.subscribe(), model
            model.begin()
        stream, model = self._subscription
        changes = await stream.poll()
        self._last_error = ""
        for change in changes:
            if change.position and self._by_position.setdefault(change.position, change) != change:
                earlier = self._by_position[change.position]
                raise Violation(f"{change} reuses the position of {earlier.key}, {earlier.values}")
            if not change.key.endswith(TWIN_SUFFIX):
                model.deliver(change.key, change.values)
                self._table.counts["changes delivered"] += 1
        if not changes:
            await asyncio.sleep(IDLE_S)

    def _tolerate(self, error: DynamoError) -> None:
        self._last_error = f"{type(error).__name__}: {error}"
        if self.may_be_refused and isinstance(error, InvalidRequest):
            self._table.counts["streams ended"] += self._subscription is not None
            self._subscription = None
        elif not isinstance(error, (*TRANSIENT, *self._table.excused)):
            raise Violation(f"{self.name} failed with {self._last_error}")
