"""Enforces the maximum on-demand throughput of tables and global indexes.

A request takes its lowest possible cost before it runs, which bounds concurrent ones, and the rest
when its size is known. That may overdraw a bucket, which delays later requests.

See design/transactions.md#throughput.
"""

from collections.abc import Awaitable, Iterable

from dynamo.toolkit.process import offload
from dynamo.toolkit.process import real_time as time
from dynamo.transactions.dynamodb.values import Item, item_size
from dynamo_client import Written
from dynamo_ddb.errors import ThrottlingException
from dynamo_ddb.names import build_arn
from dynamo_ddb.operations.capacity import count_read_units, count_write_units
from dynamo_ddb.tables.table import SecondaryIndex, Table
from dynamo_ddb.tables.throughput import Kind
from dynamo_ddb.workers.limits import hold_bucket


class MaximumExceeded(ThrottlingException):
    """A table or an index is over its maximum. Batches return such items as unprocessed."""

    def __init__(self, table: str, index: str, kind: Kind, units: int) -> None:
        subject = f"index {index} of table {table}" if index else f"table {table}"
        message = (
            "Throughput exceeds the maximum OnDemandThroughput configured on table or index: "
            f"{subject} has Max{kind}RequestUnits {units}; retry later, or raise it"
        )
        reason = {
            "reason": f"{'Index' if index else 'Table'}{kind}MaxOnDemandThroughputExceeded",
            "resource": build_arn(table, "index", index) if index else build_arn(table),
        }
        super().__init__(message, throttlingReasons=[reason])

    @property
    def code(self) -> str:
        return ThrottlingException.__name__


def admit_read(table: Table, is_consistent: bool, index: SecondaryIndex | None = None) -> None:
    """Take the cost of the smallest read. Raises MaximumExceeded."""
    _require_tokens(table, "Read", [_name_bucket(index)])
    _take(table, "Read", index, count_read_units(0, is_consistent))


def charge_read(
    table: Table, size: int, is_consistent: bool, index: SecondaryIndex | None = None
) -> None:
    """Take the rest of the cost of an admitted read of `size` bytes."""
    units = count_read_units(size, is_consistent) - count_read_units(0, is_consistent)
    _take(table, "Read", index, units)


def get_item(
    table: Table, stored_key: tuple[bytes, bytes], is_consistent: bool
) -> Awaitable[Item | None]:
    """Read an item within the table's limits."""
    if table.limits:
        return _get_limited(table, stored_key, is_consistent)
    return table.get_item(stored_key, is_consistent)


async def _get_limited(
    table: Table, stored_key: tuple[bytes, bytes], is_consistent: bool
) -> Item | None:
    admit_read(table, is_consistent)
    item = await table.get_item(stored_key, is_consistent)
    charge_read(table, await offload.compute(item_size, item or {}), is_consistent)
    return item


def admit_actions(tables: Iterable[Table], kind: Kind, units: int) -> None:
    """Take `units` for each action's table, or nothing. Raises MaximumExceeded.

    As in DynamoDB, an index that is over its maximum stops all writes to its table.
    """
    limited = [table for table in tables if table.limits]
    for table in limited:
        _require_tokens(table, kind, ["", *table.indexes] if kind == "Write" else [""])
    for table in limited:
        _take(table, kind, None, units)


def charge_transactional_read(table: Table, size: int) -> None:
    """Take the rest of the cost of an admitted action."""
    _take(table, "Read", None, 2 * (count_read_units(size, True) - 1))


async def charge_write(table: Table, written: Written, factor: int = 1) -> None:
    """Take the rest of the cost of an admitted write. `factor` is 2 in a transaction."""
    costs = await offload.compute(lambda: count_write_units(table, written.old, written.new))
    for index, units in costs:
        _take(table, "Write", index, units if index else factor * (units - 1))


def _require_tokens(table: Table, kind: Kind, names: Iterable[str]) -> None:
    now_ms = time.monotonic() * 1000
    for name in names:
        if (bucket := table.limits.get((kind, name))) is not None:
            with hold_bucket(bucket):
                if bucket.wait_ms(now_ms):
                    raise MaximumExceeded(table.name, name, kind, bucket.per_second)


def _take(table: Table, kind: Kind, index: SecondaryIndex | None, units: float) -> None:
    if (bucket := table.limits.get((kind, _name_bucket(index)))) is not None:
        with hold_bucket(bucket):
            bucket.tokens -= units


def _name_bucket(index: SecondaryIndex | None) -> str:
    """A local index uses the units of its table."""
    return index.name if index is not None and index.is_global else ""
