"""The interface through which a client reaches an embedded node.

The node package implements it and the client package accepts it.

See design/clients.md#the-embedded-store.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from socket import socket
from typing import NamedTuple

from dynamo.model.types import ItemKey

SocketSource = Callable[[], socket]
"""Returns a new socket that is connected to the node. Any thread may call it. Raises OSError."""


class ReadDeclined(Exception):
    """This read must be sent to the node."""


class LocalReader(ABC):
    """Reads a node's store in any thread, for a client at `epoch`. Raises ReadDeclined."""

    @abstractmethod
    def read_record(self, key: ItemKey, epoch: int) -> bytes | None:
        """Return an item's encoded record."""

    @abstractmethod
    def read_register(
        self, key: ItemKey, epoch: int, estimate_ms: Callable[[], int]
    ) -> tuple[bytes | None, int, int]:
        """Return a strong item's payload, count of changes and `expires_ms`.

        `estimate_ms` returns the client's estimate of the cluster time.
        """


class Lease(ABC):
    """Keeps a node running without a connection or an event loop."""

    @abstractmethod
    def release(self) -> None:
        """Let the node stop. Any thread may call it, also from a finalizer."""

    @abstractmethod
    async def close(self) -> None:
        """Release the node, and wait until it has stopped unless it has another user."""


class Attachment(NamedTuple):
    """One connection's way to the node."""

    open_socket: SocketSource
    find_reader: Callable[[], LocalReader | None] | None = None
    """It returns None unless the node is running, and can be read without a message."""
    is_shared: bool = False
    """Whether a new node takes over when this one ends. Dials raise ConnectionError until then,
    and another OSError for a lasting problem."""
    take_lease: Callable[[], Lease] | None = None
    """For a node that is slow to start. Call it once, just before the attachment ends or after its
    event loop has closed."""


class InProcessNode(ABC):
    """What `connect` takes in place of seeds; see `dynamo_node.Embedded`."""

    @abstractmethod
    def attach(self) -> AbstractAsyncContextManager[Attachment]:
        """Keep the node running within the context."""
