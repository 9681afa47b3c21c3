"""What a process does while it is cut off from the other regions, or from most replicas.

The store itself serves carts while R and W nodes answer (`pr=0`). This module adds what it lacks:

- With fewer nodes, such as one of three, carts and browsing fall back to a single node.
- Accounts, stock and orders need their owners. Their requests fail at once, because each would
  otherwise wait for its deadline, and fill the slots that carts need.

See design/shop.md#carts-without-a-quorum.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from inspect import iscoroutinefunction
from typing import Any, TypeGuard, cast

from dynamo_client import DeadlineExceeded, OutcomeUnknown, QuorumNotReached, Unavailable
from dynamo_shop.store.silence import NO_QUORUM, SilenceDetector
from dynamo_shop.util.deadline import Deadline
from dynamo_shop.util.shopping import IS_SHOPPING

QUORUM_WAIT_MS = 500
"""How long a request waits for a quorum before it settles for one replica. Raising it slows the
first seconds of a partition; lowering it weakens more requests when nodes are only slow."""


_CUT_OFF = (
    "this region cannot reach the others, so accounts, stock and orders are unavailable; "
    "retry later or in another region"
)
_READS = ("get", "batch_get")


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
    silence: SilenceDetector = field(default_factory=SilenceDetector)

    def guard[AnyTable](self, table: AnyTable) -> AnyTable:
        """Return the table with methods that raise RegionIsolated while the region is cut off."""
        return cast(AnyTable, _GuardedTable(table, self._check_region))

    def guard_quorum[AnyTable](self, table: AnyTable, default_r: int | None = None) -> AnyTable:
        """Return the table with methods that fail without a quorum, unless R or W is 1."""
        return cast(AnyTable, _GuardedTable(table, self._check_quorum, self.silence, default_r))

    async def run_with_fallback[T](
        self, request: Callable[[bool, float], Awaitable[T]], timeout_ms: float
    ) -> T:
        """Run `request(use_one_replica, timeout_ms)` with a quorum, or else with one replica.

        The request must be idempotent. Raises DynamoError.
        """
        if self.quorum_loss is not None or self.silence.applies:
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

    def _check_region(self, needs_quorum: bool) -> None:
        if self.cause is not None:
            raise RegionIsolated(self.cause)

    def _check_quorum(self, needs_quorum: bool) -> None:
        if needs_quorum and self.quorum_loss is not None:
            raise QuorumNotReached(self.quorum_loss.failure._replace(message=NO_QUORUM))
        if needs_quorum and self.silence.applies:
            raise self.silence.build_error()


class _GuardedTable:
    def __init__(
        self,
        table: object,
        check: Callable[[bool], None],
        silence: SilenceDetector | None = None,
        default_r: int | None = None,
    ) -> None:
        self._table, self._check = table, check
        self._silence, self._default_r = silence, default_r

    def _needs_quorum(self, options: Mapping[str, Any]) -> bool:
        return (options.get("r") or options.get("w") or self._default_r) != 1

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._table, name)
        if not callable(method):
            return method

        def call(*arguments: Any, **options: Any) -> Any:
            self._check(self._needs_quorum(options))
            return method(*arguments, **options)

        async def call_when_awaited(*arguments: Any, **options: Any) -> Any:
            return await call(*arguments, **options)

        async def call_watched(silence: SilenceDetector, /, *arguments: Any, **options: Any) -> Any:
            async with silence.watch(self._needs_quorum(options)):
                return await call(*arguments, **options)

        def read(*arguments: Any, **options: Any) -> Any:
            if self._silence and IS_SHOPPING.get():
                return call_watched(self._silence, *arguments, **options)
            return checked(*arguments, **options)

        checked = call_when_awaited if iscoroutinefunction(method) else call
        wrapper = read if name in _READS else checked
        setattr(self, name, wrapper)
        return wrapper
