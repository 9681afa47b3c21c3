"""Errors that only the client raises; the others are in `dynamo.errors`.

All derive from `DynamoError` and have a stable `kind` for scripts. A write that was certainly not
applied raises its cause, such as `QuorumNotReached`. Otherwise it raises `OutcomeUnknown`.
"""

from typing import Any

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest, Unavailable

FORKED = Failure(
    Code.NOT_SERVING,
    "the connection was opened before a fork; connect on a new event loop in this process",
)
OTHER_LOOP = (
    "the connection belongs to another event loop; connect on this asyncio loop, "
    "or use dynamo_client.Client, which keeps one connection per loop"
)


class OutcomeUnknown(Unavailable):
    """A write may or may not have been applied; check with `db.outcome(operation_id)`."""

    kind = "outcome unknown"

    def __init__(self, failure: Failure, operation_id: str) -> None:
        super().__init__(failure._replace(unknown=True))
        self.operation_id = operation_id

    def __str__(self) -> str:
        return f"{self.failure.sentence()}; whether the write was applied is unknown"


class NoNodeAnswered(Unavailable):
    """No seed responded. `failure.causes` has a (seed, reason) pair for each."""

    kind = "no node answered"

    def __init__(self, causes: tuple[tuple[str, str], ...]) -> None:
        super().__init__(Failure(Code.NOT_SERVING, "no node answered", causes=causes))

    def __str__(self) -> str:
        causes = "; ".join(f"{seed}: {reason}" for seed, reason in self.failure.causes)
        return f"no node answered at {causes}"


class Siblings(DynamoError):
    """An item has several values: merge `values` and put the result with `context`."""

    kind = "siblings"

    def __init__(self, values: list[Any], context: bytes) -> None:
        super().__init__(f"the item has {len(values)} concurrent values; merge them and write one")
        self.values = values
        self.context = context


class NotFound(DynamoError):
    """An item has no value."""

    kind = "not found"


class Closed(InvalidRequest):
    """The database is not open, or belongs to another process or event loop."""

    kind = "closed"


class CannotEncode(InvalidRequest):
    """The table's codec cannot encode the value."""

    kind = "cannot encode"


class CannotDecode(DynamoError):
    """A stored value was not written with the table's codec."""

    kind = "cannot decode"
