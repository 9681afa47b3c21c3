"""What a process does while it is cut off from the other regions, or from most replicas.

Requests that cannot succeed fail at once. Otherwise each would wait for its deadline, and fill the
slots that carts need. Carts and browsing fall back to one replica (decision 010).
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from inspect import iscoroutinefunction
from typing import Any, TypeGuard, TypeVar, cast

from dynamo_client import DeadlineExceeded, OutcomeUnknown, QuorumNotReached, Unavailable
from dynamo_shop.util.deadline import Deadline

QUORUM_WAIT_MS = 500
"""How long a request waits for a quorum before it settles for one replica. Raising it slows the
first seconds of a partition; lowering it weakens more requests when nodes are only slow."""

T = TypeVar("T")
AnyTable = TypeVar("AnyTable")

_CUT_OFF = (
    "this region cannot reach the others, so accounts, stock and orders are unavailable; "
    "retry later or in another region"
)
_NO_QUORUM = "most replicas are unreachable, so only browsing and carts work; retry later"


def lacks_quorum(result: object) -> TypeGuard[Unavailable]:
    """Return whether this is an error that a smaller quorum may avoid, unlike an overload."""
    cause = result.failure.error() if isinstance(result, OutcomeUnknown) else result
    return isinstance(cause, QuorumNotReached | DeadlineExceeded)


class RegionIsolated(Unavailable):
    kind = "region isolated"

    def __init__(self, cause: Unavailable) -> None:
        super().__init__(cause.failure._replace(message=_CUT_OFF))


@dataclass
class Isolation:
    """The latest health probe's verdict, shared by the tables of one process."""

    cause: Unavailable | None = None
    """How the probe failed, while the region is cut off."""
    quorum_loss: Unavailable | None = None
    """How the probe failed, while it reaches a node but no quorum within the region."""

    def guard(self, table: AnyTable) -> AnyTable:
        """Return the table with methods that raise RegionIsolated while the region is cut off."""
        return cast(AnyTable, _GuardedTable(table, self._check_region))

    def guard_quorum(self, table: AnyTable) -> AnyTable:
        """Return the table with methods that fail without a quorum, unless they have `r=1`."""
        return cast(AnyTable, _GuardedTable(table, self._check_quorum))

    async def run_with_fallback(
        self, request: Callable[[bool, float], Awaitable[T]], timeout_ms: float
    ) -> T:
        """Run `request(use_one_replica, timeout_ms)` with a quorum, or else with one replica.

        The request must be idempotent. Raises DynamoError.
        """
        if self.quorum_loss is not None:
            return await request(True, timeout_ms)
        deadline = Deadline(timeout_ms)
        try:
            return await request(False, min(QUORUM_WAIT_MS, timeout_ms / 2))
        except Unavailable as error:
            if not lacks_quorum(error) or deadline.is_over(1):
                raise
            first = error
        try:
            return await request(True, deadline.left_ms())
        except Unavailable:
            if isinstance(first, OutcomeUnknown):
                raise first from None
            raise

    def _check_region(self, options: Mapping[str, Any]) -> None:
        if self.cause is not None:
            raise RegionIsolated(self.cause)

    def _check_quorum(self, options: Mapping[str, Any]) -> None:
        if self.quorum_loss is not None and options.get("r") != 1:
            raise QuorumNotReached(self.quorum_loss.failure._replace(message=_NO_QUORUM))


class _GuardedTable:
    def __init__(self, table: object, check: Callable[[Mapping[str, Any]], None]) -> None:
        self._table, self._check = table, check

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._table, name)
        if not callable(method):
            return method

        def call(*arguments: Any, **options: Any) -> Any:
            self._check(options)
            return method(*arguments, **options)

        async def call_when_awaited(*arguments: Any, **options: Any) -> Any:
            return await call(*arguments, **options)

        wrapper = call_when_awaited if iscoroutinefunction(method) else call
        setattr(self, name, wrapper)
        return wrapper
