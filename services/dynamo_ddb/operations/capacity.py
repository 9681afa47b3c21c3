"""`ConsumedCapacity`, computed by DynamoDB's rules."""

from collections import defaultdict
from math import ceil

from dynamo.transactions.dynamodb.values import Item, item_size, items_equal
from dynamo_ddb.operations.context import Members
from dynamo_ddb.tables.table import SecondaryIndex, Table

READ_UNIT_BYTES = 4096
WRITE_UNIT_BYTES = 1024

_TABLE = "Table", ""


class ConsumedCapacity:
    """The units that one request consumed. Transactions cost twice as much."""

    def __init__(self, is_detailed: bool, is_transaction: bool) -> None:
        self._is_detailed, self._is_transaction = is_detailed, is_transaction
        self._units: dict[str, defaultdict[tuple[str, str], float]] = {}
        self._kind = "ReadCapacityUnits"

    @staticmethod
    def requested(request: Members, *, is_transaction: bool = False) -> ConsumedCapacity | None:
        """Return None unless the request asks for its consumed capacity."""
        level = request.get("ReturnConsumedCapacity", "NONE")
        return None if level == "NONE" else ConsumedCapacity(level == "INDEXES", is_transaction)

    def add_read(
        self, table: Table, size: int, is_consistent: bool, index: SecondaryIndex | None = None
    ) -> None:
        """Count one read of `size` bytes."""
        self._add(table, index, count_read_units(size, is_consistent))

    def add_get(self, table: Table, item: Item | None, is_consistent: bool) -> None:
        """Count the read of one item, which may be absent."""
        self.add_read(table, item_size(item or {}), is_consistent)

    def add_write(self, table: Table, old: Item | None, new: Item | None) -> None:
        """Count a write and the index entries that it changes."""
        self._kind = "WriteCapacityUnits"
        for index, units in count_write_units(table, old, new):
            self._add(table, index, units)

    def describe(self) -> list[Members]:
        """Return one `ConsumedCapacity` for each table."""
        return [self._describe_table(name) for name in self._units]

    def _add(self, table: Table, index: SecondaryIndex | None, units: float) -> None:
        part = _TABLE
        if index is not None:
            part = f"{'Global' if index.is_global else 'Local'}SecondaryIndexes", index.name
        elif self._is_transaction:
            units *= 2
        self._units.setdefault(table.name, defaultdict(float, {_TABLE: 0.0}))[part] += units

    def _describe_table(self, name: str) -> Members:
        parts = self._units[name]
        description = {"TableName": name, **self._describe_units(sum(parts.values()))}
        if self._is_detailed:
            for (member, index), units in parts.items():
                if index:
                    description.setdefault(member, {})[index] = self._describe_units(units)
                else:
                    description[member] = self._describe_units(units)
        return description

    def _describe_units(self, units: float) -> Members:
        return {"CapacityUnits": units, **({self._kind: units} if self._is_transaction else {})}


def count_read_units(size: int, is_consistent: bool) -> float:
    """Return the cost of reading `size` bytes."""
    return max(ceil(size / READ_UNIT_BYTES), 1) * (1.0 if is_consistent else 0.5)


def count_write_units(
    table: Table, old: Item | None, new: Item | None
) -> list[tuple[SecondaryIndex | None, int]]:
    """Return the cost of a write to the table (None), and to each index that it changes."""
    old, new = table.check.find(old), table.check.find(new)  # Either may be malformed.
    costs: list[tuple[SecondaryIndex | None, int]]
    costs = [(None, max(_count_item_units(old), _count_item_units(new), 1))]
    for index in table.indexes.values():
        before, after = index.find_entry(old), index.find_entry(new)
        units = _count_item_units(before), _count_item_units(after)
        if before and after and index.schema.encode(before) == index.schema.encode(after):
            if not items_equal(before, after):
                costs.append((index, max(units)))
        elif before or after:
            costs.append((index, sum(units)))
    return costs


def _count_item_units(item: Item | None) -> int:
    return ceil(item_size(item) / WRITE_UNIT_BYTES) if item else 0
