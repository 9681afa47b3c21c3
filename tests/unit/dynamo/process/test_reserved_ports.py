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


CANDIDATES = range(18_000, 21_000, PORTS_PER_BLOCK)


def find_in_another_process(*arguments) -> int:
    program = f"from {find_base_port.__module__} import *; print(find_base_port(*{arguments}))"
    return int(subprocess.check_output([sys.executable, "-c", program]))


@pytest.mark.slow
def test_only_the_returned_ports_are_kept_from_other_processes() -> None:
    """No server is listening yet, and each range spans two blocks."""
    rejected = find_in_another_process(CANDIDATES, (0, 500), 3)
    with socket.create_server(("127.0.0.1", rejected + 1)):
        ours = find_base_port(CANDIDATES, (0, 500), 3)
    assert ours == find_base_port([ours], (0, 500), 3) > rejected
    assert find_in_another_process(CANDIDATES, (0,), 3) == rejected
    assert find_in_another_process(CANDIDATES, (0, 500), 3) >= ours + 2 * PORTS_PER_BLOCK
