"""The client's own errors; those that nodes raise too are defined in `dynamo.errors`.

All derive from `DynamoError` and have a stable `kind` for scripts. A write that was certainly not
applied raises its cause, such as `QuorumNotReached`. Otherwise it raises `OutcomeUnknown`.
"""

from typing import Any

from dynamo.errors import CannotDecode as CannotDecode
from dynamo.errors import CannotEncode as CannotEncode
from dynamo.errors import Closed as Closed
from dynamo.errors import Code, DynamoError, Failure, InvalidRequest, Unavailable
from dynamo.errors import OutcomeUnknown as OutcomeUnknown
from dynamo.transactions.errors import PreconditionFailed

FORKED = Failure(
    Code.NOT_SERVING,
    "the connection was opened before a fork; connect on a new event loop in this process",
)
OTHER_LOOP = (
    "the connection belongs to another event loop; connect on this asyncio loop, "
    "or use dynamo_client.Client, which keeps one connection per loop"
)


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


class CartFull(InvalidRequest):
    """The change would take a cart past one of its limits. Nothing was changed."""

    kind = "cart full"


class NotAnInteger(InvalidRequest):
    """An increment found a value that is not a signed 64-bit integer, and left it unchanged."""

    kind = "not an integer"


class OutOfBounds(PreconditionFailed):
    """An increment's sum would be outside its bounds. `value` is the unchanged number."""

    kind = "out of bounds"

    def __init__(self, value: int, amount: int, minimum: int, maximum: int) -> None:
        is_low = value + amount < minimum
        bound = f"below the minimum of {minimum}" if is_low else f"above the maximum of {maximum}"
        super().__init__(f"the item's number is {value}; adding {amount} would leave it {bound}")
        self.value = value


class LeaseLost(DynamoError):
    """The lease of a lock or of a group's consumer ended, so there may be another holder."""

    kind = "lease lost"
