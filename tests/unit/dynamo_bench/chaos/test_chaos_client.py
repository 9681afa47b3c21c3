"""The chaos client journals every result, including unknown outcomes."""

from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from dynamo.errors import Code, Failure, QuorumNotReached
from dynamo_bench.chaos.checks.history import HistoryChecker
from dynamo_bench.chaos.load.client import READ_ONLY_EVERY, ChaosClient
from dynamo_bench.chaos.load.journal import Journal, Operation, load_journals
from dynamo_client import DynamoError, OutcomeUnknown

TABLE = "ledger"
DENIED = QuorumNotReached(Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3))
LOST = OutcomeUnknown(Failure(Code.DEADLINE_EXCEEDED), "the write")


class FakeItem(NamedTuple):
    values: list[bytes]
    context: bytes


class FakeTable:
    """One key with numbered siblings; a context lists the numbers it covers.

    `plan` gives the error, if any, of each write. A LOST write is still applied.
    """

    def __init__(self, *plan: DynamoError | None) -> None:
        self.values: dict[int, bytes] = {}
        self._numbers, self._plan = count(1), iter(plan)

    async def get(self, key: bytes) -> FakeItem:
        return FakeItem(list(self.values.values()), ",".join(map(str, self.values)).encode())

    async def put(self, key: bytes, value: bytes, context: bytes | None = None) -> bytes:
        return self._write(value, context)

    async def delete(self, key: bytes, context: bytes | None = None) -> bytes:
        return self._write(None, context)

    async def update(self, key: bytes, fn: Callable[[list[bytes]], bytes]) -> FakeItem:
        while True:
            item = await self.get(key)
            try:
                return FakeItem([], self._write(fn(item.values), item.context))
            except QuorumNotReached:
                continue

    def _write(self, value: bytes | None, context: bytes | None) -> bytes:
        error, number = next(self._plan, None), next(self._numbers)
        if error is None or error is LOST:
            covered = {int(text) for text in (context or b"").split(b",") if text}
            self.values = {n: old for n, old in self.values.items() if n not in covered}
            if value is not None:
                self.values[number] = value
        if error is not None:
            raise error
        return str(number).encode()


def ticks() -> Iterator[float]:
    return count(1.0, 0.001)


def create_client(table: FakeTable) -> ChaosClient:
    clock = ticks()
    journal = Journal(1, lambda: next(clock))
    return ChaosClient("c1", {TABLE: table}, journal, Random(1), 10, 32)


def is_valid(client: ChaosClient) -> bool:
    return HistoryChecker([], []).check(client.journal.steps, [], {}).holds


async def test_put_replaces_the_previous_put() -> None:
    table = FakeTable()
    client = create_client(table)
    for _ in range(3):
        assert await client.do("put", TABLE, b"k", 0.0)
    assert list(table.values.values()) == [b"c1-3.".ljust(32, b".")]
    one, two, three = client.journal.steps
    assert (one.after, two.after, three.after) == (0, one.number, two.number)


async def test_mixed_operations_form_a_valid_history() -> None:
    client = create_client(FakeTable())
    for kind in ("put", "blind", "get", "update", "get", "blind", "delete", "get", "put", "get"):
        assert await client.do(kind, TABLE, b"k", 0.0)
    assert is_valid(client)
    reads = [step for step in client.journal.steps if step.kind == "read"]
    assert [len(step.payloads) for step in reads] == [2, 2, 1, 2, 0, 1]


async def test_retried_update_journals_a_rejected_write() -> None:
    client = create_client(FakeTable(None, DENIED, None))
    assert await client.do("put", TABLE, b"k", 0.0)
    assert await client.do("update", TABLE, b"k", 0.0)
    writes = [step for step in client.journal.steps if step.kind == "write"]
    assert [step.status for step in writes] == ["ok", "not applied", "ok"]
    assert len({step.payloads for step in writes}) == 3
    assert is_valid(client)


@pytest.mark.parametrize("kind", ["put", "update", "delete"])
async def test_lost_response_is_unknown_until_resolved(kind: str) -> None:
    client = create_client(FakeTable(None, LOST))
    await client.do("put", TABLE, b"k", 0.0)
    assert not await client.do(kind, TABLE, b"k", 5.0)
    assert client.journal.operations[-1][:2] == (kind, 5.0)
    assert client.journal.operations[-1].error == LOST.kind
    answers = iter(["unknown", "applied"])

    async def query_outcome(operation: str) -> str:
        assert operation == "the write"
        return next(answers)

    assert await client.resolve_outcomes(query_outcome) == 1
    assert await client.resolve_outcomes(query_outcome) == 0
    assert await client.resolve_outcomes(query_outcome) == 0
    await client.do("get", TABLE, b"k", 0.0)
    assert is_valid(client)


async def test_rejected_write_is_not_applied() -> None:
    client = create_client(FakeTable(DENIED))
    assert not await client.do("put", TABLE, b"k", 0.0)
    assert [step.status for step in client.journal.steps] == ["not applied"]
    await client.do("get", TABLE, b"k", 0.0)
    assert is_valid(client)


async def test_read_only_keys_are_never_written() -> None:
    client = create_client(FakeTable())
    for _ in range(300):
        await client.operate(0.0)
    written = {step.key for step in client.journal.steps if step.kind == "write"}
    assert written == {f"k{n}".encode() for n in range(10) if n % READ_ONLY_EVERY}
    assert {step.key for step in client.journal.steps} == set(client.keys)


async def test_journal_round_trip(tmp_path: Path) -> None:
    client = create_client(FakeTable(None, LOST))
    for kind in ("put", "update", "get"):
        await client.do(kind, TABLE, b"k", 1.5)
    client.journal.save(tmp_path / "journal")
    loaded = load_journals([tmp_path / "journal"])
    assert loaded.steps == client.journal.steps
    assert loaded.operations == client.journal.operations
    assert isinstance(loaded.operations[0], Operation)


def test_journal_times_increase_strictly() -> None:
    journal = Journal(1, lambda: 7.0)
    times = [journal.now() for _ in range(100)]
    assert sorted(set(times)) == times
