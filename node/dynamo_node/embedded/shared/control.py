"""The control connection, which a client keeps open for as long as it uses a shared store.

A client sends one line, its identity, and leaves by ending its half of the connection. The node
then closes the other half: at once, or after unlocking the directory if it stops. Until then it
sends notices, each a JSON object on a line. Releases meet here, so unknown notices are ignored.
READY may carry the descriptors of the node's answers.
"""

import json
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from dynamo_node.embedded.shared.sockets import CONTROL_SOCKET, connect_to

READY, LOG, STOPPING, FAILED = "ready", "log", "stopping", "failed"
REDUNDANT = "redundant"
"""Another node was first, and this process exits."""
OUTPUT = "output"
"""Stands for a line that is no notice, such as Python's report of a failed import."""
READ_BYTES = 1 << 16
STOP_WAIT_S = 30.0
"""How long a client that leaves waits for the node."""

Notice = dict[str, Any]


def send_notice(connected: socket.socket, kind: str, **fields: object) -> None:
    """Never blocks: a client that is busy or stopped misses what its socket cannot buffer."""
    with suppress(OSError):
        connected.send(_encode_notice({"kind": kind, **fields}), socket.MSG_DONTWAIT)


def send_ready(connected: socket.socket, descriptors: Sequence[int], offer: Notice) -> None:
    """Send READY on a non-blocking socket, with the descriptors and their description if it can."""
    if descriptors:
        with suppress(OSError):
            socket.send_fds(connected, [_encode_notice({"kind": READY, **offer})], descriptors)
            return
    send_notice(connected, READY)


def _encode_notice(notice: Notice) -> bytes:
    """The first newline ends a notice that was sent in part."""
    return f"\n{json.dumps(notice, default=repr, skipkeys=True)}\n".encode()


def send_failure(connected: socket.socket, error: BaseException) -> None:
    """Report an error, with the types as which the client may raise it."""
    types = [each.__name__ for each in type(error).__mro__]
    send_notice(connected, FAILED, types=types, message=str(error) or repr(error))


def parse_notice(line: bytes) -> Notice:
    with suppress(ValueError):
        if isinstance(notice := json.loads(line), dict) and "kind" in notice:
            return notice
    return {"kind": OUTPUT, "text": line.decode(errors="replace")}


def wait_for_unused_node(directory: Path) -> None:
    """If a shared store's node has lost its last client, block until it has stopped."""
    with suppress(OSError):
        if (connected := connect_to(directory / CONTROL_SOCKET)) is not None:
            with connected:
                connected.shutdown(socket.SHUT_WR)
                connected.settimeout(STOP_WAIT_S)
                while connected.recv(READ_BYTES):
                    pass
