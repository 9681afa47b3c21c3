"""The expiry of a transactional item, which is a field of its value."""

from typing import Any

from dynamo.records.expiry_times import NEVER
from dynamo.transactions.schema import TableSpec
from dynamo.transactions.upkeep.sweep import find_expiry_s


def find_expiry_ms(spec: TableSpec, stored: Any, now_ms: int) -> int:
    """Return the time after which the nodes delete an item, or NEVER."""
    time_s = None if spec.expiry is None else find_expiry_s(spec.expiry, stored, now_ms // 1000)
    return NEVER if time_s is None else time_s * 1000
