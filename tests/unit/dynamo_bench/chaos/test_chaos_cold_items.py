"""Writing and verifying cold items."""

from dynamo.errors import Code, Failure, QuorumNotReached
from dynamo_bench.chaos.load.client import Item
from dynamo_bench.chaos.load.cold_items import ColdItems, ColdItemsResult, merge_results
from dynamo_client import DynamoError

FAILED = QuorumNotReached(Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3))


class FakeItem:
    def __init__(self, values: list[bytes]) -> None:
        self.values, self.context = values, b""


class FakeTable:
    def __init__(self, failures: int = 0) -> None:
        self.stored: dict[bytes, list[bytes]] = {}
        self.unreadable: set[bytes] = set()
        self._failures = failures

    async def get(self, key: bytes) -> Item:
        if key in self.unreadable:
            raise FAILED
        return FakeItem(self.stored.get(key, []))

    async def put(self, key: bytes, value: bytes, context: bytes | None = None) -> bytes:
        if self._failures:
            self._failures -= 1
            raise FAILED
        self.stored.setdefault(key, []).append(value)
        return b""

    async def delete(self, key: bytes, context: bytes | None = None) -> bytes:
        raise AssertionError("cold items must not be modified")

    update = delete  # type: ignore[assignment]


def items(*tables: FakeTable, count: int = 10) -> ColdItems:
    named = {f"t{number}": table for number, table in enumerate(tables)}
    return ColdItems(named, range(count), 32)  # type: ignore[arg-type]


async def test_items_alternate_between_tables() -> None:
    one, two = FakeTable(), FakeTable()
    cold = items(one, two)
    assert await cold.write() == 10
    assert (len(one.stored), len(two.stored)) == (5, 5)
    assert all(len(value) == 32 for (value,) in one.stored.values())
    assert await cold.read() == ColdItemsResult(10, 10, [])


async def test_processes_write_disjoint_shares() -> None:
    table = FakeTable()
    for process in range(3):
        await ColdItems({"t": table}, range(process, 10, 3), 32).write()  # type: ignore[dict-item]
    assert len(table.stored) == 10


async def test_reports_missing_altered_and_unreadable_items() -> None:
    table = FakeTable()
    cold = items(table)
    await cold.write()
    del table.stored[b"i3"]
    table.stored[b"i4"] = [b"another"]
    table.stored[b"i5"].append(b"a sibling")
    table.unreadable.add(b"i6")
    result = await cold.read()
    assert (result.written, result.right) == (10, 6)
    assert result.examples[:3] == [
        "t0/i3 is missing",
        "t0/i4 shows b'another'",
        "t0/i5 shows b'a sibling'",
    ]
    assert "t0/i6 cannot be read" in result.examples[3]


async def test_write_retries_are_bounded() -> None:
    assert (await _read(items(FakeTable(failures=3)))).right == 10
    try:
        await items(FakeTable(failures=1 << 20)).write()
    except DynamoError:
        return
    raise AssertionError("expected the write to give up")


async def test_duplicate_value_is_accepted() -> None:
    table = FakeTable()
    cold = items(table)
    await cold.write()
    table.stored[b"i1"] *= 2
    assert (await cold.read()).right == 10


def test_results_of_processes_are_merged() -> None:
    result = merge_results(
        [
            ColdItemsResult(5, 5, []),
            ColdItemsResult(5, 3, ["t/i1 is missing", "t/i3 is missing"]),
        ]
    )
    assert result == ColdItemsResult(10, 8, ["t/i1 is missing", "t/i3 is missing"])


async def _read(cold: ColdItems) -> ColdItemsResult:
    await cold.write()
    return await cold.read()
