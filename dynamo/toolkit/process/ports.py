"""Find and check free ports before starting servers on them."""

import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress

from dynamo.toolkit.process.listening import bind_sockets

PORTS_PER_BLOCK = 300
_claimed_blocks: set[int] = set()


def probe_port(address: str, port: int) -> None:
    """Raise OSError unless a server could listen on the port.

    The probe omits SO_REUSEPORT, with which gRPC would silently share a port that is in use.
    """
    for listener in bind_sockets(address, port):
        listener.close()


def reserve_port() -> int:
    """Return a free loopback port that the kernel assigns to no other socket for about a minute.

    The port is left in TIME_WAIT. It refuses connections until a server binds it with SO_REUSEADDR.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        client.connect(address := listener.getsockname())
        listener.accept()[0].close()  # The end that closes first enters TIME_WAIT.
    return int(address[1])


def find_base_port(candidates: Iterable[int], offsets: Sequence[int], count: int) -> int | None:
    """Return the first candidate with `count` free loopback ports at each of the offsets.

    Until this process exits, no other that calls this function gets ports from the same blocks.
    """
    for base in candidates:
        ports = [base + offset + index for offset in offsets for index in range(count)]
        with suppress(OSError):
            for port in ports:
                _claim_block(port - port % PORTS_PER_BLOCK)
                probe_port("127.0.0.1", port)
            return base
    return None


def _claim_block(first: int) -> None:
    """Hold the block's first UDP port, which leaves all its TCP ports free. Raises OSError."""
    if first not in _claimed_blocks:
        with socket.socket(type=socket.SOCK_DGRAM) as claim:
            claim.bind(("127.0.0.1", first))
            claim.detach()
        _claimed_blocks.add(first)
