"""Disable inherited connections in a forked child.

Responses are matched to requests by a counter that a fork copies, so two processes on one socket
would receive each other's values. A child must neither write to nor read from an inherited socket,
even if it only runs the inherited event loop for other work.
"""

import asyncio
import os
from weakref import WeakSet

from dynamo.errors import Failure
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.connections import JITTER, ConnectionPool
from dynamo_client.errors import FORKED


class ForkGuard:
    """Records a connection's process and event loop, and disables the connection after a fork."""

    def __init__(self, calls: Calls, links: ConnectionPool) -> None:
        self.loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        self._calls, self._links = calls, links
        _GUARDS.add(self)

    @property
    def is_orphaned(self) -> bool:
        """Whether the connection's loop is closed or belongs to another process."""
        return self._pid != os.getpid() or self.loop.is_closed()

    def abandon(self, reason: Failure) -> None:
        """Refuse further requests and release the sockets, without using the loop."""
        if self._calls.failure is None:
            self._calls.failure = reason
            self._links.abandon()


_GUARDS: WeakSet[ForkGuard] = WeakSet()


def _abandon_inherited() -> None:
    JITTER.seed()  # otherwise all workers back off in step
    for guard in list(_GUARDS):
        guard.abandon(FORKED)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_abandon_inherited)
