"""Workers that hang, or cannot be started, and the channel between them."""

import asyncio
import errno
import os
import select
import socket
import sys
from contextlib import closing, suppress
from pathlib import Path
from signal import SIGKILL, SIGSTOP

import msgpack
import pytest
from processes.cluster_process import DEADLINE_S, ENVIRONMENT, until
from programs.linux_calls import pidfd_open

from dynamo.toolkit.process import programs
from dynamo.toolkit.process.child import ChildProcess, python_command
from dynamo.toolkit.process.workers.control import Channel
from dynamo.toolkit.process.workers.pool import WorkerPool
from dynamo.toolkit.process.workers.shared_buckets import SharedBuckets


@pytest.fixture(autouse=True)
def _python_path(monkeypatch):
    paths = str(Path(__file__).parent), ENVIRONMENT["PYTHONPATH"]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(paths))


@pytest.mark.parametrize(
    "frozen",
    [pytest.param(0, marks=pytest.mark.long), pytest.param(1, marks=pytest.mark.slow)],
    ids=["first", "orphan"],
)
async def test_a_frozen_worker_does_not_linger(frozen):
    first = ChildProcess(python_command("fake_worker"))
    try:
        await until(first.output_tail, "both workers run")
        pids = [*map(int, first.output_tail().split())]
        further = pidfd_open(pids[1])
        os.kill(pids[frozen], SIGSTOP)
        if frozen:
            first.signal(SIGKILL)
        await until(lambda: select.select([further], [], [], 0)[0], "the further worker exits")
        os.close(further)
        assert await first.wait() == -SIGKILL
        assert frozen or "killing the hung first worker" in first.output_tail()
    finally:
        await first.stop(0)


@pytest.mark.slow
async def test_a_worker_is_started_once_a_process_can_be_created(monkeypatch):
    def fail_once(*arguments, **options):
        monkeypatch.setattr(programs, "ChildProcess", ChildProcess)
        raise OSError(errno.EAGAIN, "no more processes")

    monkeypatch.setattr(programs, "ChildProcess", fail_once)
    monkeypatch.setattr("dynamo.toolkit.process.workers.pool.DELAY_S_MAX", 0.01)
    pool = WorkerPool("fake_worker", lambda index: None)
    pool.start(1, "further", [], {})
    try:
        await until(lambda: pool.workers[1].program.is_ready, "the worker runs")
    finally:
        await pool.close()


@pytest.mark.slow
async def test_a_worker_that_is_being_stopped_is_not_silent():
    pool = WorkerPool("fake_worker", lambda index: None)
    pool.start(1, "further", [], {})
    try:
        await until(lambda: pool.workers[1].program.is_ready, "the worker runs")
        assert not pool.is_responsive(), "it has answered no poll"
        pool.stop()
        assert pool.is_responsive()
    finally:
        await pool.close()


@pytest.mark.parametrize("turns", range(4))
async def test_a_cancelled_receive_loses_no_message(turns):
    near, far = socket.socketpair()
    with near, far:
        channel, received = Channel(near), []
        receiving = asyncio.create_task(channel.receive())
        await asyncio.sleep(0)
        far.sendall(msgpack.packb("first"))
        for _ in range(turns):
            await asyncio.sleep(0)
        receiving.cancel()
        with suppress(asyncio.CancelledError):
            received.append(await receiving)
        far.sendall(msgpack.packb("second"))
        received.append(await channel.receive())
        assert received[0] == "first"


async def test_a_frozen_holder_of_the_rate_limits_blocks_no_other_worker():
    with closing(SharedBuckets()) as buckets:
        script = (
            f"import fcntl, time; fcntl.lockf({buckets.fd}, fcntl.LOCK_EX); "
            f"print('locked', flush=True); time.sleep({DEADLINE_S})"
        )
        holder = ChildProcess([sys.executable, "-S", "-c", script], pass_fds=[buckets.fd])
        try:
            await until(holder.output_tail, "the lock is held")
            with buckets.hold([]):
                pass
            assert await holder.stop(DEADLINE_S) < 0
        finally:
            await holder.stop(0)
