"""An in-memory table with siblings and scripted write failures, for benchmark tests."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, NamedTuple

from dynamo.errors import Code, Failure, Unavailable
from dynamo_client import OutcomeUnknown

Fault = str
"""`not applied`, `lost` (outcome unknown, not applied) or `late` (outcome unknown, applied)."""


class FakeItem(NamedTuple):
    values: list[Any]
    context: frozenset[int]

    @property
    def found(self) -> bool:
        return bool(self.values)


class FakeTable:
    """Values are numbered by write; a context is the set of numbers it replaces."""

    def __init__(self, faults: Sequence[Fault | None] = ()) -> None:
        self.items: dict[str | bytes, dict[int, Any]] = {}
        self.outcomes: dict[int, str] = {}
        self.writers: dict[str | bytes, int] = {}
        self.reads: list[tuple[str | bytes, int | None]] = []
        self._faults = iter(faults)
        self._writes = 0

    async def get(
        self, key: str | bytes, *, sort_key: str | bytes = b"", r: int | None = None
    ) -> FakeItem:
        self.reads.append((key, r))
        key = self._ref(key, sort_key)
        values = self.items.get(key, {})
        return FakeItem(list(values.values()), frozenset(values))

    async def put(
        self,
        key: str | bytes,
        value: Any,
        *,
        context: frozenset[int] | None = None,
        sort_key: str | bytes = b"",
    ) -> frozenset[int]:
        key = self._ref(key, sort_key)
        fault = next(self._faults, None)
        self._writes += 1
        self.outcomes[self._writes] = (
            "not applied" if fault in ("lost", "not applied") else "applied"
        )
        if self.outcomes[self._writes] == "applied":
            kept = self.items.get(key, {})
            context = context or frozenset()
            kept = {number: old for number, old in kept.items() if number not in context}
            self.items[key] = {**kept, self._writes: value}
        if fault == "not applied":
            raise Unavailable(Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3))
        if fault is not None:
            raise OutcomeUnknown(Failure(Code.DEADLINE_EXCEEDED), str(self._writes))
        return frozenset({self._writes})

    async def update(
        self, key: str | bytes, fn: Callable[[list[Any]], Any], *, sort_key: str | bytes = b""
    ) -> FakeItem:
        item = await self.get(key, sort_key=sort_key)
        value = fn(item.values)
        return FakeItem(
            [value], await self.put(key, value, context=item.context, sort_key=sort_key)
        )

    async def delete(self, key: str | bytes, *, sort_key: str | bytes = b"") -> frozenset[int]:
        return frozenset(self.items.pop(self._ref(key, sort_key), {}))

    async def query(
        self, key: str | bytes, *, start: str | bytes = b"", limit: int | None = None
    ) -> AsyncIterator[FakeItem]:
        refs = sorted(ref for ref in self.items if ref[0] == key and ref[1] >= start)
        for ref in refs[:limit]:
            yield FakeItem(list(self.items[ref].values()), frozenset(self.items[ref]))

    @staticmethod
    def _ref(key: str | bytes, sort_key: str | bytes) -> Any:
        return (key, sort_key) if sort_key else key


class FakeDatabase:
    """Answers the first `unknown_first` outcome queries with `unknown`."""

    def __init__(self, table: FakeTable, unknown_first: int = 0) -> None:
        self._table = table
        self._unknown_left = unknown_first

    def table(self, name: str) -> FakeTable:
        return self._table

    async def outcome(self, operation_id: str) -> str:
        if self._unknown_left:
            self._unknown_left -= 1
            return "unknown"
        return self._table.outcomes[int(operation_id)]
