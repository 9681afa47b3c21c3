"""The interface through which a client reaches a node in its own process (decision 350).

The node package implements it and the client package accepts it, so neither imports the other.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from socket import socket

SocketSource = Callable[[], socket]
"""Returns a new socket that is connected to the node. Any thread may call it. Raises OSError."""


class InProcessNode(ABC):
    """What `connect` takes in place of seeds; see `dynamo_node.Embedded`."""

    @abstractmethod
    def attach(self) -> AbstractAsyncContextManager[SocketSource]:
        """Keep the node running within the context."""
