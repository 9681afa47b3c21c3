"""The descriptor budget, lossy standard streams and the check for threads."""

import os
import sys
import threading
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from processes.cluster_process import run

from dynamo.limits import NodeLimits
from dynamo.toolkit.process.streams import open_lossy
from dynamo_node.api.grpc.server import GrpcOptions
from dynamo_node.api.http.server import CONNECTIONS_MAX
from dynamo_node.network.descriptors import RESERVED, ConnectionBudget, plan_connections
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.threads import count_needed_threads, require_threads


@given(st.integers(300, 5000), st.integers(1, 100), st.integers(1, 100_000))
def test_full_listeners_leave_room_for_storage_and_peers(
    limit: int, members: int, clients: int
) -> None:
    budget = plan_connections(limit, members, clients)
    assert sum(budget) + RESERVED + 2 * members <= limit
    assert min(budget) >= 1
    assert budget.clients <= clients


def test_the_recommended_limit_reduces_nothing() -> None:
    defaults = ConnectionBudget(1024, grpc=GrpcOptions().connections_max, metrics=CONNECTIONS_MAX)
    assert plan_connections(4096, 100, 1024) == defaults
    assert plan_connections(4096, 3, NodeLimits.clients_max) == defaults._replace(clients=2506)
    assert plan_connections(10_240, 3, NodeLimits.clients_max) == defaults._replace(clients=8192)


def test_a_hopeless_limit_is_refused() -> None:
    with pytest.raises(CannotStart, match="limit of 40"):
        plan_connections(40, 3, 1024)


def test_output_survives_a_reader_that_stalls_and_then_exits() -> None:
    reader, writer = os.pipe()
    line = "x" * 9999 + "\n"
    with open_lossy(writer) as stream:
        for _ in range(200):
            stream.write(line)
        assert os.read(reader, 1 << 21).startswith(line.encode())
        stream.write("resumed\n")
        assert os.read(reader, 100) == b"resumed\n"
        os.close(reader)
        assert stream.write("lost\n") == 5
    os.close(writer)


@pytest.mark.slow
async def test_threads_leave_address_space_for_the_store() -> None:
    script = (
        "import mmap; from dynamo_node.runtime.threads import require_threads; "
        "require_threads(); mmap.mmap(-1, 500 << 20)"
    )
    program = await run("sh", "-c", 'ulimit -v 1000000; exec "$0" -c "$1"', sys.executable, script)
    assert program.status == 0, program.all_output()


def test_a_thread_limit_is_reported_at_startup(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[threading.Thread] = []

    class LimitedThread(threading.Thread):
        """Fails as under RLIMIT_NPROC, which does not apply to root."""

        def start(self) -> None:
            if len(started) == 5:
                raise RuntimeError("can't start new thread")
            started.append(self)
            super().start()

    monkeypatch.setattr(threading, "Thread", LimitedThread)
    with pytest.raises(CannotStart, match="only 5"):
        require_threads()
    assert not any(thread.is_alive() for thread in started)


def test_the_manual_states_how_many_threads_a_node_needs() -> None:
    fewest = count_needed_threads(cores=1)
    most = count_needed_threads(cores=1024)
    page = Path(__file__).parents[3] / "docs/reference/deployment.md"
    text = " ".join(page.read_text().split())
    assert (fewest, most) == (18, 30)
    assert f"A node needs {fewest} to {most} threads" in text
