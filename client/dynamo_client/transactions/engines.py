"""Chooses who runs a connection's transactions: its own engine, or the nodes' service.

Only a user with `admin` on `*` may touch the internal tables, so every other user gets the service.
`EngineTables` and `RemoteTables` have the same methods, and a caller need not know which it has.
"""

from collections.abc import Coroutine
from typing import Any

from dynamo.toolkit.process.grace import grace_period
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage.port import Store
from dynamo.transactions.tables import EngineTables
from dynamo_client.transactions.remote import RemoteTables, Transport

CLOSE_TIMEOUT_MS = 2000.0
"""How long closing waits for background work."""


class Engines:
    def __init__(self, store: Store, transport: Transport | None) -> None:
        self._transport = transport
        self._remote = None if transport is None else RemoteTables(transport, store)
        self._local = EngineTables(Engine(store), renew=self.renew_local)
        self.store = store
        """The own engine's store, which a restore may have superseded. Its clocks always work."""
        self.uses_nodes = False
        """Whether an administrator has asked for the service too."""

    @property
    def user(self) -> str:
        """The connection's user as of the last choice, or "" without one."""
        return "" if self._transport is None else self._transport.user

    def avoid_nodes(self) -> None:
        """Use the own engine from now on, whatever the user's grants are."""
        self._transport = None

    async def choose(self) -> EngineTables | RemoteTables:
        """Return the tables for the next request."""
        if self._transport is None or self._remote is None:
            return self.renew_local()
        if self.uses_nodes or await self._transport.is_needed():
            return self._remote
        return self.renew_local()

    def find_local(self) -> EngineTables | None:
        """Return the own engine's tables if they are the choice for certain. It saves an await."""
        if self.uses_nodes or (self._transport and self._transport.may_be_needed):
            return None
        return None if self.store.is_superseded() else self._local

    def renew_local(self) -> EngineTables:
        """Return the own engine's tables. After a restore a new engine takes over.

        That starts a task, so code that a blocking caller's thread runs must use `store` instead.
        """
        if self.store.is_superseded():
            self._start_engine(self._local.engine.background.cancel())
        return self._local

    def replace_local(self) -> None:
        """Give later requests new queues and locks. The old engine finishes its background work."""
        self._start_engine(_close_engine(self.renew_local().engine))

    async def flush(self, timeout_ms: float) -> None:
        """Wait for the background work of this client's writes, wherever they ran."""
        await self.renew_local().engine.background.flush()
        if self._remote is not None:
            await self._remote.flush(self.store.now_ms() + timeout_ms)

    async def close(self) -> None:
        await _close_engine(self._local.engine)

    def _start_engine(self, end_old_engine: Coroutine[Any, Any, None]) -> None:
        self.store = self.store.renew()
        self._local = EngineTables(Engine(self.store), renew=self.renew_local)
        self._local.engine.background.start(end_old_engine)


async def _close_engine(engine: Engine) -> None:
    try:
        async with grace_period(CLOSE_TIMEOUT_MS / 1000):
            await engine.background.flush()
    finally:
        await engine.background.cancel()
