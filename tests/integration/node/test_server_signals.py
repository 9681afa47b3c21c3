"""What signals do to real servers and their workers."""

import os
import select
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from signal import SIGCONT, SIGHUP, SIGKILL, SIGSTOP, SIGTERM

import pytest
from processes.cluster_process import ClusterProcess, run, until
from processes.gateway_process import GatewayProcess
from processes.worker_cluster import WorkerCluster
from programs.linux_calls import pidfd_open, pidfd_send_signal

pytestmark = [pytest.mark.integration, pytest.mark.long]


def list_children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def find_child(pid):
    (child,) = list_children(pid)
    return child


@contextmanager
def frozen(pid):
    """Yield a function that returns whether the process has exited."""
    handle = pidfd_open(pid)
    try:
        pidfd_send_signal(handle, SIGSTOP)
        yield lambda: select.select([handle], [], [], 0)[0]
    finally:
        with suppress(ProcessLookupError):
            pidfd_send_signal(handle, SIGKILL)
        os.close(handle)


async def test_a_node_restarts_although_a_worker_was_frozen(tmp_path):
    async with WorkerCluster(tmp_path / "data", (2, 1, 1)) as cluster:
        with frozen(cluster.read_worker_pid("n1", 1)) as has_exited:
            killed = cluster.kill("n1")
            await until(has_exited, "the frozen worker exits")
        await cluster.until_serving(not_by=killed)


@pytest.mark.parametrize("number", [SIGHUP, SIGKILL])
async def test_no_worker_outlives_its_gateway(tmp_path, number):
    async with (
        ClusterProcess(tmp_path / "data", 1) as cluster,
        GatewayProcess(cluster.seeds, "--workers=2") as gateway,
    ):
        await gateway.endpoint()
        first = gateway.pid
        further = find_child(first)
        if number == SIGHUP:
            os.kill(first, number)
            assert await gateway.ended() == 0
            with pytest.raises(ProcessLookupError):
                os.kill(further, 0)
        else:
            with frozen(further) as has_exited:
                os.kill(first, number)
                await until(has_exited, "the frozen worker exits")


async def test_a_gateway_that_is_starting_its_workers_stops_cleanly(tmp_path):
    async with (
        ClusterProcess(tmp_path / "data", 1) as cluster,
        GatewayProcess(cluster.seeds, "--workers=2") as gateway,
    ):
        first = gateway.pid
        await until(lambda: list_children(first), "the first worker listens")
        further = find_child(first)
        with frozen(further):
            os.kill(first, SIGTERM)
            os.kill(further, SIGCONT)
            assert await gateway.ended() == 0


async def test_sighup_stops_a_node_cleanly(tmp_path):
    async with ClusterProcess(tmp_path / "data", 1, "--no-restart") as cluster:
        os.kill(cluster.pid("n1"), SIGHUP)
        await cluster.up.ended()
        assert "(exit status 0)" in cluster.up.all_output()


INTERRUPTED_START = """
import os, signal
from dynamo.entrypoints import dynamo_node
from dynamo_node.runtime import daemon

daemon.tune_process = lambda: os.kill(os.getpid(), signal.SIGINT)
dynamo_node()
"""


async def test_ctrl_c_does_not_harm_a_restart(tmp_path):
    async with ClusterProcess(tmp_path / "data", 1, "--no-restart"):
        pass
    options = "run", "--config", str(tmp_path / "data/cluster.yml"), "--name", "n1"
    for _ in range(2):
        node = await run(sys.executable, "-c", INTERRUPTED_START, *options)
        assert node.status == 0, node.all_output()
        assert '"clean": true' in node.all_output()
