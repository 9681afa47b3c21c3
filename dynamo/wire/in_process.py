"""The interface through which a client reaches an embedded node (decision 350).

The node package implements it and the client package accepts it, so neither imports the other.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from importlib import import_module
from os import PathLike
from socket import socket
from typing import NamedTuple

from dynamo.errors import InvalidRequest

SocketSource = Callable[[], socket]
"""Returns a new socket that is connected to the node. Any thread may call it. Raises OSError."""


class Attachment(NamedTuple):
    """One connection's way to the node."""

    open_socket: SocketSource
    is_shared: bool = False
    """Whether another process takes over when the node ends. Dials raise ConnectionError until
    then, and another OSError for a lasting problem."""


class InProcessNode(ABC):
    """What `connect` takes in place of seeds; see `dynamo_node.Embedded`."""

    @abstractmethod
    def attach(self) -> AbstractAsyncContextManager[Attachment]:
        """Keep the node running within the context."""


def load_shared_store(directory: str | PathLike[str]) -> InProcessNode:
    """Return the shared store for a path in a setting. Raises InvalidRequest without its extra."""
    try:
        store: InProcessNode = import_module("dynamo_node").Embedded(directory, shared=True)
    except ImportError as missing:
        raise InvalidRequest(f"cannot open the directory {directory}: {missing}") from missing
    return store
