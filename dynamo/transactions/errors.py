"""Errors of transactional tables. After each of them, nothing was changed."""

from collections.abc import Sequence
from typing import Any

from dynamo.errors import DynamoError, InvalidRequest


class TableExists(InvalidRequest):
    """A table has that name already."""

    kind = "table exists"


class SettingsDiffer(TableExists):
    """`exist_ok=True` found the table with other settings; `differences` has (actual, wanted)."""

    kind = "settings differ"

    def __init__(self, table: str, differences: dict[str, tuple[Any, Any]]) -> None:
        listed = "; ".join(
            f"{name} is {actual!r:.300}, not {wanted!r:.300}"
            for name, (actual, wanted) in differences.items()
        )
        remedy = "choose another name" if "conflict_rule" in differences else "alter the table"
        super().__init__(
            f"{table} exists with other settings: {listed}; {remedy}, or change the call"
        )
        self.differences = differences


class TableNotReady(InvalidRequest):
    """The table is being created or dropped, or the index is still being built."""

    kind = "table not ready"


class UnknownIndex(InvalidRequest):
    """The table has no index of that name."""

    kind = "unknown index"


class TokenMismatch(InvalidRequest):
    """The token was used for a transaction with another fingerprint."""

    kind = "token mismatch"


class PreconditionFailed(DynamoError):
    """A conditional write changed nothing: the base of `Conflict` and `ConditionFailed`."""

    kind = "precondition failed"
    value: Any
    """The item's current value, or None if it is missing."""


class ConditionFailed(PreconditionFailed):
    """A write's condition was false for `value`, which is None for a missing item."""

    kind = "condition failed"

    def __init__(self, value: Any) -> None:
        super().__init__("the condition is false for the item's current value")
        self.value = value


class TransactionConflict(DynamoError):
    """Other transactions held or changed the item until the deadline."""

    kind = "transaction conflict"

    def __init__(self) -> None:
        super().__init__("other transactions kept the item busy; retry, or raise timeout_ms")


class TransactionCancelled(DynamoError):
    """A transaction had no effect. `reasons` has an exception or None for each action, in order."""

    kind = "transaction cancelled"

    def __init__(self, reasons: Sequence[Exception | None]) -> None:
        causes = "; ".join(f"action {at}: {each}" for at, each in enumerate(reasons) if each)
        super().__init__(f"the transaction was cancelled ({causes})")
        self.reasons = list(reasons)


class TableChanged(InvalidRequest):
    """The table's definition is no longer the one that the request names by its etag."""

    kind = "table changed"
