"""Items that show whether a restore has rewritten their table.

A sealed item stores the version that its own write creates. Every restore or rewind gives the saved
value another version.
"""

from typing import Any, NamedTuple

from dynamo_client import StrongTable
from dynamo_shop.util.deadline import Deadline

_KEY = "restore seal"
"""Cannot collide with data: ids contain no spaces."""


class Seal(NamedTuple):
    content: Any
    """None until the first write."""
    version: int
    is_broken: bool


async def read_seal(table: StrongTable, deadline: Deadline) -> Seal:
    item = await table.get(_KEY, timeout_ms=deadline.left_ms())
    expected, content = item.get([0, None])
    return Seal(content, item.version, expected not in (0, item.version))


async def write_seal(table: StrongTable, old: Seal, content: object, deadline: Deadline) -> None:
    """Raises Conflict if `old` is no longer current."""
    # An item's first version is not known in advance.
    version = old.version or await table.put(
        _KEY, [0, None], if_absent=True, timeout_ms=deadline.left_ms()
    )
    await table.put(_KEY, [version + 1, content], if_version=version, timeout_ms=deadline.left_ms())
