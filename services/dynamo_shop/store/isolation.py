"""Fail requests to global tables at once while this process's region is cut off.

Otherwise each would wait for its deadline, and fill the slots that carts need.
"""

from collections.abc import Callable
from dataclasses import dataclass
from inspect import iscoroutinefunction
from typing import Any, TypeVar, cast

from dynamo_client import Unavailable

AnyTable = TypeVar("AnyTable")

_CUT_OFF = (
    "this region cannot reach the others, so accounts, stock and orders are unavailable; "
    "retry later or in another region"
)


class RegionIsolated(Unavailable):
    kind = "region isolated"

    def __init__(self, cause: Unavailable) -> None:
        super().__init__(cause.failure._replace(message=_CUT_OFF))


@dataclass
class Isolation:
    """The latest health probe's verdict, shared by the tables of one process."""

    cause: Unavailable | None = None
    """How the probe failed, while the region is cut off."""

    def check(self) -> None:
        if self.cause is not None:
            raise RegionIsolated(self.cause)

    def guard(self, table: AnyTable) -> AnyTable:
        """Return the table with methods that raise RegionIsolated while the region is cut off."""
        return cast(AnyTable, _GuardedTable(table, self.check))


class _GuardedTable:
    def __init__(self, table: object, check: Callable[[], None]) -> None:
        self._table, self._check = table, check

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._table, name)
        if not callable(method):
            return method

        def call(*arguments: Any, **options: Any) -> Any:
            self._check()
            return method(*arguments, **options)

        async def call_when_awaited(*arguments: Any, **options: Any) -> Any:
            return await call(*arguments, **options)

        wrapper = call_when_awaited if iscoroutinefunction(method) else call
        setattr(self, name, wrapper)
        return wrapper
