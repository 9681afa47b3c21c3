"""The expiry of a transactional item, which is a field of its value."""

from datetime import UTC, datetime
from typing import Any

from dynamo.transactions.schema import TableSpec
from dynamo.transactions.upkeep.sweep import find_expiry_s


def find_expiry(spec: TableSpec, stored: Any, now_ms: int) -> datetime | None:
    """Return the time after which the nodes delete an item, or None if they never do."""
    time_s = None if spec.expiry is None else find_expiry_s(spec.expiry, stored, now_ms // 1000)
    return None if time_s is None else datetime.fromtimestamp(time_s, UTC)
