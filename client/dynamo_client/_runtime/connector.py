"""Gives each process its own connection, and rebinds tables and sessions to it."""

import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, cast

from dynamo.errors import InvalidRequest, Unavailable
from dynamo_client._runtime.loop_thread import (
    LoopThread,
    Owner,
    current_owner,
    require_live_interpreter,
)
from dynamo_client._runtime.uwsgi import require_safe_forks
from dynamo_client.codecs import Codec
from dynamo_client.database import Database
from dynamo_client.errors import Closed


class Connector:
    """Connects on demand. It has no lock, because a fork could copy one while it is held."""

    def __init__(self, template: Database, *, is_lazy: bool = False) -> None:
        self.is_lazy = is_lazy
        self.refusal: str | None = None
        """If set, calls raise Closed with this message."""
        self._is_scoped = False
        """Whether a `with` block is connecting. Its end will close the connection."""
        self._latest = template
        self._connections: dict[tuple[Owner, int], LoopThread] = {}
        """By owner and depth: a signal handler cannot use the connection that it interrupted."""

    def connection(self) -> LoopThread:
        """Return the caller's open connection. Concurrent callers share one attempt to connect,
        and the next call repeats a failed one."""
        require_live_interpreter()
        if self.refusal is not None:
            raise Closed(self.refusal)
        key = current_owner(), 0
        while True:
            connection = self._connections.get(key)
            if connection is None or connection.background.loop is None:
                return self._open(key)
            if not connection.is_nested():
                return connection
            key = key[0], key[1] + 1

    def enter(self) -> None:
        """Connect at the start of a `with` block."""
        self._is_scoped = True
        try:
            self.connection()
        finally:
            self._is_scoped = False

    def call[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a request on the caller's connection."""
        return self.connection().run(make())

    def wait[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a task on the caller's connection."""
        return self.connection().wait(make)

    def close(self) -> None:
        """Close this process's connections. Inherited ones stay referenced, so that their
        finalizers do not touch the parent's event loop."""
        for key, connection in list(self._connections.items()):
            (pid, _), _ = key
            if pid == os.getpid():
                self._connections.pop(key, None)
                connection.close()

    def has_same_seeds(self, other: Connector) -> bool:
        """Return whether both were given the same addresses, or the same embedded store."""
        ours = self._latest
        theirs = other._latest
        return ours._seeds == theirs._seeds and repr(ours._embedded) == repr(theirs._embedded)

    def __reduce__(self) -> tuple[object, ...]:
        """The copy connects on first use, and continues the session if there is one."""
        recreate = partial(Connector, self._latest.clone(), is_lazy=True)
        return recreate, (), {"refusal": self.refusal}

    def _open(self, key: tuple[Owner, int]) -> LoopThread:
        connection = self._connections.get(key) or self._start(key)
        try:
            connection.background.wait_until_open()
        except BaseException:
            if connection.background.failure and self._connections.get(key) is connection:
                self._connections.pop(key, None)
            raise
        return connection

    def _start(self, key: tuple[Owner, int]) -> LoopThread:
        if not self._is_scoped:
            require_safe_forks()
        candidate = LoopThread(self._latest.clone(), is_spare=key[1] > 0)
        try:
            connection = self._connections.setdefault(key, candidate)
            if connection is candidate:
                if not candidate.is_spare:
                    self._latest = candidate.database
                candidate.background.start()
        except BaseException:
            if self._connections.get(key) is candidate:
                self._connections.pop(key, None)
            candidate.background.fail(Closed("connecting was interrupted; try again"))
            raise
        return connection


class PerConnection[T]:
    """An object of the asyncio client that is created again for each new connection."""

    def __init__(self, connector: Connector, create: Callable[[LoopThread], T]) -> None:
        self._connector, self._create = connector, create
        self._cached: tuple[Callable[[], bool], Any, object, Any] = bool, None, None, (None, None)
        """Whether the connection is ready, its router and view, and the result of `resolve`."""
        if not connector.is_lazy:
            self.get()

    def get(self) -> T:
        """Return the object for the caller's connection."""
        return self.resolve()[1]

    def resolve(self) -> tuple[LoopThread, T]:
        """Return the caller's connection and its object."""
        is_ready, router, view, binding = self._cached
        return binding if is_ready() and router.view is view else self._rebind()

    def peek(self) -> T | None:
        """Return the object created last, if any, without connecting."""
        return cast("T | None", self._cached[3][1])

    def __reduce__(self) -> tuple[object, ...]:
        return PerConnection, (self._connector, self._create)

    def _rebind(self) -> tuple[LoopThread, T]:
        _, _, before, (bound, value) = self._cached
        connection = self._connector.connection()
        router = connection.database._router
        view = router.view if router else None
        # A module-level table must outlive being dropped and created again.
        is_stale = self._connector.is_lazy and _get_epoch(view) != _get_epoch(before)
        if connection is not bound or is_stale:
            value = self._create(connection)
        is_ready = connection.bind_readiness() if router else bool
        self._cached = is_ready, router, view, (connection, value)
        return connection, value


def _get_epoch(view: Any) -> int:
    return 0 if view is None else int(view.ring.epoch)


def find_codec(connector: Connector, table: PerConnection[Any], requested: Codec) -> Codec:
    """Return an opened table's codec, which may be its recorded one, unless that needs I/O."""
    return requested if connector.is_lazy else cast(Codec, table.get().codec)


def bind_table[T](
    connector: Connector,
    name: str,
    open_table: Callable[[Database], T],
    *,
    is_strong: bool = False,
) -> PerConnection[T]:
    """Bind a table to each connection, asking the nodes if its name is not known yet.

    With `is_strong`, the missing table of a mapping that the client has opened is created.
    """
    return PerConnection(connector, partial(_open_table, name, open_table, is_strong=is_strong))


def _open_table[T](
    name: str, open_table: Callable[[Database], T], connection: LoopThread, *, is_strong: bool
) -> T:
    connection.check()
    database = connection.database
    if is_strong and database._is_deferred(name):
        connection.wait(lambda: database._create_deferred(name))
    if name not in database.view().by_name:
        connection.wait(lambda: database._require_existing(name))
    try:
        return open_table(database)
    except InvalidRequest:  # the table may just have been replaced by one of another kind
        with suppress(Unavailable):
            connection.wait(database.tables)
    return open_table(database)
