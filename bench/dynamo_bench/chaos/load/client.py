"""Issues a random mix of operations and journals each result.

    get      read
    put      write with the latest known context, if any
    blind    write without a context, creating a sibling
    update   read, merge the siblings, write
    delete   read, then delete what was read

Every value is unique and so identifies its write. Some keys are read-only after the initial fill,
so that later writes cannot mask their loss.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, Protocol

from dynamo_bench.chaos.load.journal import Journal, JournalEntry, Operation, Status
from dynamo_bench.harness.concurrency import for_each
from dynamo_client import DynamoError, OutcomeUnknown

WEIGHTS = {"get": 45, "put": 20, "update": 20, "delete": 10, "blind": 5}
WRITE_ONLY_KINDS = ("put", "blind")
OUTCOME_QUERIES_MAX = 32
READ_ONLY_EVERY = 5

Context = tuple[bytes, int]
"""A causal context and the number of the journal entry that returned it."""


class Item(Protocol):
    @property
    def values(self) -> Sequence[bytes]: ...

    @property
    def context(self) -> bytes: ...


class Table(Protocol):
    """The part of the client library's table that the load uses."""

    async def get(self, key: bytes) -> Item: ...

    async def put(self, key: bytes, value: bytes, context: bytes | None = None) -> bytes: ...

    async def delete(self, key: bytes, context: bytes | None = None) -> bytes: ...

    async def update(self, key: bytes, fn: Callable[[list[bytes]], bytes]) -> Item: ...


QueryOutcome = Callable[[str], Any]
"""The signature of `Database.outcome`."""


class ChaosClient:
    def __init__(
        self,
        name: str,
        tables: Mapping[str, Table],
        journal: Journal,
        rng: Random,
        keys: int,
        value_bytes: int,
    ) -> None:
        self._name, self._tables, self._journal, self._rng = name, tables, journal, rng
        self.keys = [f"k{number}".encode() for number in range(keys)]
        self._writable = [key for number, key in enumerate(self.keys) if number % READ_ONLY_EVERY]
        self._value_bytes, self._values = value_bytes, 0
        self._contexts: dict[tuple[str, bytes], Context] = {}
        self._unresolved: dict[int, JournalEntry] = {}
        self._names, self._kinds = list(tables), list(WEIGHTS)

    async def operate(self, intended: float) -> None:
        """Run one random operation."""
        rng = self._rng
        (kind,) = rng.choices(self._kinds, list(WEIGHTS.values()))
        table = rng.choice(self._names)
        key = rng.choice(self.keys if kind == "get" else self._writable)
        await self.do(kind, table, key, intended)

    async def do(self, kind: str, table: str, key: bytes, intended: float) -> bool:
        """Run and journal one operation; return whether it succeeded."""
        error = reason = ""
        try:
            await self._dispatch(kind, table, key)
        except DynamoError as failure:
            error, reason = failure.kind, str(failure)
        ended = self._journal.now()
        self._journal.operations.append(Operation(kind, intended, ended, error, reason, table, key))
        return not error

    async def read(self, table: str, key: bytes) -> tuple[Item, int]:
        """Return the item and its journal entry number. Raises DynamoError."""
        began = self._journal.now()
        item = await self._tables[table].get(key)
        return item, self._record_read(table, key, began, item.values)

    async def resolve_outcomes(self, query_outcome: QueryOutcome) -> int:
        """Query the outcome of each unresolved write; return how many remain unknown."""

        async def resolve(entry: JournalEntry) -> None:
            if await self._resolve(query_outcome, entry):
                self._unresolved.pop(entry.number, None)

        await for_each(list(self._unresolved.values()), resolve, in_flight=OUTCOME_QUERIES_MAX)
        return len(self._unresolved)

    def record_write(self, entry: JournalEntry) -> None:
        self._journal.steps.append(entry)
        if entry.status == "unknown":
            self._unresolved[entry.number] = entry

    async def _dispatch(self, kind: str, table: str, key: bytes) -> None:
        if kind == "get":
            await self.read(table, key)
        elif kind == "update":
            await self._update(table, key)
        elif kind == "delete":
            item, entry = await self.read(table, key)
            if item.values:
                await self._write(table, key, None, (item.context, entry))
        else:
            context = self._contexts.get((table, key)) if kind == "put" else None
            await self._write(table, key, self._next_value(), context)

    async def _write(
        self, table: str, key: bytes, value: bytes | None, context: Context | None
    ) -> None:
        token, after = context or (None, 0)
        write = _Write(self, table, key, value, after)
        try:
            if value is None:
                new_context = await self._tables[table].delete(key, token)
            else:
                new_context = await self._tables[table].put(key, value, token)
        except DynamoError as failure:
            write.fail(failure)
            raise
        self._contexts[table, key] = new_context, write.acknowledge()

    async def _update(self, table: str, key: bytes) -> None:
        began, write = self._journal.now(), None

        def merge(values: list[bytes]) -> bytes:
            """Called again only if the write before was certainly not applied."""
            nonlocal began, write
            if write is not None:
                write.reject()
            entry = self._record_read(table, key, began, values)
            value = self._next_value()
            write = _Write(self, table, key, value, entry)
            began = self._journal.now()
            return value

        try:
            item = await self._tables[table].update(key, merge)
        except DynamoError as failure:
            if write is not None:
                write.fail(failure)
            raise
        assert write is not None, "an update that succeeded has written"
        self._contexts[table, key] = item.context, write.acknowledge()

    async def _resolve(self, query_outcome: QueryOutcome, entry: JournalEntry) -> bool:
        """Query and journal a write's outcome; return whether it is now known."""
        began = self._journal.now()
        try:
            answer = await query_outcome(entry.operation)
        except DynamoError:
            return False
        status: Status = "ok" if answer == "applied" else answer
        outcome = entry._replace(
            number=self._journal.next(),
            kind="outcome",
            began=began,
            ended=self._journal.now(),
            status=status,
            after=entry.number,
        )
        self._journal.steps.append(outcome)
        return status != "unknown"

    def _record_read(self, table: str, key: bytes, began: float, values: Sequence[bytes]) -> int:
        entry = JournalEntry(
            self._journal.next(),
            "read",
            table,
            key,
            began,
            self._journal.now(),
            "ok",
            tuple(values),
            0,
            "",
        )
        self._journal.steps.append(entry)
        return entry.number

    def _next_value(self) -> bytes:
        self._values += 1
        return f"{self._name}-{self._values}.".encode().ljust(self._value_bytes, b".")

    @property
    def journal(self) -> Journal:
        return self._journal


class _Write:
    """An in-flight write, journaled when it ends."""

    def __init__(
        self, client: ChaosClient, table: str, key: bytes, value: bytes | None, after: int
    ) -> None:
        self._client, self._journal = client, client.journal
        payloads = () if value is None else (value,)
        began, number = self._journal.now(), self._journal.next()
        self._entry = JournalEntry(
            number, "write", table, key, began, 0.0, "ok", payloads, after, ""
        )

    def acknowledge(self) -> int:
        return self._end("ok")

    def reject(self) -> int:
        return self._end("not applied")

    def fail(self, failure: DynamoError) -> None:
        if isinstance(failure, OutcomeUnknown):
            self._end("unknown", failure.operation_id)
        else:
            self.reject()

    def _end(self, status: Status, operation: str = "") -> int:
        entry = self._entry._replace(ended=self._journal.now(), status=status, operation=operation)
        self._client.record_write(entry)
        return entry.number
