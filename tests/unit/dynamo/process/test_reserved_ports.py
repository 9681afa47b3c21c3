"""A reserved port is kept for its server."""

import socket
import subprocess
import sys

import pytest

from dynamo.toolkit.process.ports import PORTS_PER_BLOCK, find_base_port, probe_port, reserve_port


def test_a_reserved_port_is_closed_and_a_server_can_take_it() -> None:
    port = reserve_port()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
    probe_port("127.0.0.1", port)


@pytest.mark.skipif(sys.platform != "linux", reason="relies on how Linux assigns ports")
def test_a_reserved_port_is_not_assigned_again() -> None:
    """Without the reservation, so many draws would repeat a port."""
    reserved = {reserve_port() for _ in range(100)}
    assert len(reserved) == 100
    for _ in range(1000):
        with socket.create_server(("127.0.0.1", 0)) as other:
            assert other.getsockname()[1] not in reserved


def test_two_processes_never_get_the_same_range_of_ports() -> None:
    """No server is listening yet, and each range spans two blocks."""
    arguments = range(18_000, 21_000, PORTS_PER_BLOCK), (0, 500), 3
    ours = find_base_port(*arguments)
    program = f"from {find_base_port.__module__} import *; print(find_base_port(*{arguments}))"
    theirs = int(subprocess.check_output([sys.executable, "-c", program]))
    assert abs(theirs - ours) >= 2 * PORTS_PER_BLOCK
    for port in (ours, ours + 502):
        probe_port("127.0.0.1", port)
