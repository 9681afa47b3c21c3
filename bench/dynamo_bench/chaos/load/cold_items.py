"""Items that are written before the load and read only at the end.

They expose lost or partly copied partitions. They are accessed with strict quorums, whatever the
table's setting.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from dynamo_bench.chaos.load.client import Table
from dynamo_bench.chaos.load.journal import KeyRef
from dynamo_bench.harness.concurrency import for_each
from dynamo_client import DynamoError

IN_FLIGHT = 32
TRIES_MAX = 20
EXAMPLES_MAX = 10


class ColdItemsResult(NamedTuple):
    written: int
    right: int
    """Items that hold exactly the value written."""
    examples: Sequence[str]
    """Descriptions of some that do not."""


class ColdItems:
    """One client process's share of the cold items."""

    def __init__(self, tables: Mapping[str, Table], numbers: range, value_bytes: int) -> None:
        self._tables, self._numbers, self._value_bytes = tables, numbers, value_bytes

    async def write(self) -> int:
        """Write all items and return their count. Raises DynamoError."""
        await for_each(self._refs(), self._write_item, in_flight=IN_FLIGHT)
        return len(self._numbers)

    async def read(self) -> ColdItemsResult:
        examples: list[str] = []

        async def verify(ref: KeyRef) -> None:
            if problem := await self._verify_item(ref):
                examples.append(problem)

        await for_each(self._refs(), verify, in_flight=IN_FLIGHT)
        count = len(self._numbers)
        return ColdItemsResult(count, count - len(examples), examples[:EXAMPLES_MAX])

    async def _write_item(self, ref: KeyRef) -> None:
        """Retrying after an unknown outcome may store the value twice, which is accepted."""
        table, key = ref
        for tries_left in reversed(range(TRIES_MAX)):
            try:
                await self._tables[table].put(key, self._value(key))
                return
            except DynamoError:
                if not tries_left:
                    raise

    async def _verify_item(self, ref: KeyRef) -> str:
        """Describe what is wrong with the item, or return an empty string."""
        table, key = ref
        name = f"{table}/{key.decode()}"
        try:
            item = await self._tables[table].get(key)
        except DynamoError as error:
            return f"{name} cannot be read: {error}"
        if not item.values:
            return f"{name} is missing"
        others = [value for value in item.values if value != self._value(key)]
        return f"{name} shows {others[0][:40]!r}" if others else ""

    def _refs(self) -> Iterator[KeyRef]:
        names = list(self._tables)
        for number in self._numbers:
            yield names[number % len(names)], f"i{number}".encode()

    def _value(self, key: bytes) -> bytes:
        return b"%s." % key + b"." * (self._value_bytes - len(key) - 1)


def merge_results(results: Sequence[ColdItemsResult]) -> ColdItemsResult:
    return ColdItemsResult(
        sum(each.written for each in results),
        sum(each.right for each in results),
        [example for each in results for example in each.examples][:EXAMPLES_MAX],
    )
