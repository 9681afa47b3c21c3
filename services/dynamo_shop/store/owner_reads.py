"""Make every read of a sloppy table wait for R owners, whatever the table's `pr`.

A read of fewer owners can miss an acknowledged write, such as a sign-out or a timer, and the shop
would act on its absence. A table's `pr` depends on when it was created, and operators may alter it,
so the shop never relies on it. Only a call that passes its own `r` or `pr` gets less.

See design/shop.md#reads-that-need-r-owners.
"""

from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any, Protocol, cast

from dynamo_client import Table

_READING_METHODS = (
    *("get", "batch_get", "query", "expires_at", "update", "delete", "batch_delete"),
    *("touch", "get_and_touch", "counter", "set", "map"),
)


class Quorums(Protocol):
    """A table's settings, as the client's view has them."""

    @property
    def r(self) -> int:
        """The read quorum."""

    @property
    def uses_fallbacks(self) -> bool:
        """Whether its quorums are sloppy."""


def require_owners(table: Table, get_config: Callable[[], Quorums | None]) -> Table:
    """Return the table with a default `pr` of R. `get_config` returns its current settings."""
    return cast(Table, _OwnerReads(table, get_config))


class _OwnerReads:
    def __init__(self, table: Table, get_config: Callable[[], Quorums | None]) -> None:
        self._table = table
        self._get_config = get_config

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._table, name)
        if name not in _READING_METHODS:
            return method

        def call(*arguments: Any, pr: int | None = None, **options: Any) -> Any:
            return method(*arguments, pr=self._choose_pr(options.get("r"), pr), **options)

        async def call_when_awaited(*arguments: Any, **options: Any) -> Any:
            return await call(*arguments, **options)

        wrapper = call_when_awaited if iscoroutinefunction(method) else call
        setattr(self, name, wrapper)
        return wrapper

    def _choose_pr(self, r: int | None, pr: int | None) -> int | None:
        config = self._get_config()
        if config is None or not config.uses_fallbacks:
            return None  # only owners answer, and a lower `pr` would be refused
        return config.r if pr is None and r is None else pr
