"""Find and check free ports before starting servers on them."""

import os
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress

from dynamo.toolkit.process.listening import bind_sockets

PORTS_PER_BLOCK = 300
_claims: set[tuple[int, int]] = set()
"""The id of the process, which a fork changes, and the first port of each block that it holds."""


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

    This process claims the blocks of PORTS_PER_BLOCK ports that contain them, until it exits. Other
    processes then skip those blocks, but this one gets the same ports again while they are free.
    """
    for base in candidates:
        ports = [base + offset + index for offset in offsets for index in range(count)]
        wanted = {(os.getpid(), port - port % PORTS_PER_BLOCK) for port in ports} - _claims
        with suppress(OSError), ExitStack() as stack:
            # A claim is a bound UDP port, which leaves the TCP ports free.
            claims = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in wanted]
            for claim, (_, first) in zip(claims, sorted(wanted), strict=True):
                claim.bind(("127.0.0.1", first))
            for port in ports:
                probe_port("127.0.0.1", port)
            for claim in claims:
                claim.detach()
            _claims.update(wanted)
            return base
    return None
