"""The further workers of a server, which its first process starts, restarts and stops."""

import asyncio
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import structlog

from dynamo.model.workers import WORKERS_MAX as WORKERS_MAX
from dynamo.toolkit.process.reporter import Reporter
from dynamo.toolkit.process.restarts import DELAY_S_MAX, RestartPolicy
from dynamo.toolkit.process.supervisor import Supervisor
from dynamo.toolkit.process.workers.control import ANSWER_TIMEOUT_S, Answers, WorkerProgram
from dynamo.toolkit.process.workers.exposition import add_worker_label, merge_expositions

STOP_TIMEOUT_S = 50.0
"""Time between SIGTERM and SIGKILL. It is below the 60 s of the systemd unit and the Helm chart."""
HUNG_AFTER_S = 120.0
"""A ready worker that answers nothing for this long is restarted. Lowering it mistakes a stalled
disk for a hang."""
METRICS, STATE = "metrics", "state"
"""The questions that every worker answers."""

_ALWAYS = RestartPolicy(startup_attempts=sys.maxsize)
"""One worker that cannot start is no reason to stop the others."""


class _LogReporter(Reporter):
    def __init__(self) -> None:
        """Open no consoles, which would load rich."""

    def print_status(self, message: str) -> None:
        structlog.get_logger().warning("worker supervision", detail=message)

    def on_output(self, name: str, line: str) -> None:
        sys.stderr.write(f"{line}\n")


class HangDetector:
    """Adds up a worker's silence, except while both processes were paused, as in a container."""

    def __init__(self, hung_after_s: float, now_s: float) -> None:
        self._hung_after_s, self._polled_s, self._silent_s = hung_after_s, now_s, 0.0

    def record_poll(self, now_s: float, *, is_silent: bool) -> bool:
        """Return whether the worker is hung."""
        elapsed_s, self._polled_s = min(now_s - self._polled_s, 2 * ANSWER_TIMEOUT_S), now_s
        self._silent_s = self._silent_s + elapsed_s if is_silent else 0.0
        return self._silent_s > self._hung_after_s


class Worker:
    """One supervised process."""

    def __init__(self, program: WorkerProgram, hung_after_s: float) -> None:
        self.program = program
        self.state: Any = None
        """Its latest answer to STATE; None while it does not answer."""
        self._supervisor: Supervisor | None = None
        self._stopping, self._hangs = asyncio.Event(), HangDetector(hung_after_s, time.monotonic())
        self.task = asyncio.create_task(self._run())

    @property
    def is_silent(self) -> bool:
        """Whether it does not answer, although it is not starting, stopping or being restarted."""
        return self.state is None and self.program.is_ready and not self._stopping.is_set()

    def stop(self) -> None:
        """Begin a graceful stop; `task` ends with it."""
        if self._supervisor is not None and not self._stopping.is_set():
            self._supervisor.stop()
        self._stopping.set()

    async def poll(self) -> None:
        """Refresh `state`, and kill the process if it hangs."""
        self.state = await self.program.ask(STATE)
        if self._hangs.record_poll(time.monotonic(), is_silent=self.is_silent):
            structlog.get_logger().error("killing a hung worker", worker=self.program.name)
            self.program.kill()

    async def _run(self) -> None:
        """A supervisor gives up if it cannot create a process, as for lack of memory."""
        reporter = _LogReporter()
        while not self._stopping.is_set():
            self._supervisor = Supervisor(
                [[self.program]], reporter, _ALWAYS, stop_timeout_s=STOP_TIMEOUT_S
            )
            try:
                await self._supervisor.run()
            except OSError as error:
                reporter.print_status(f"{self.program.name} cannot be started: {error}; retrying")
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._stopping.wait(), DELAY_S_MAX)


class WorkerPool:
    """Workers by number, from 1. The process that has the pool is worker 0."""

    def __init__(
        self,
        module: str,
        build_settings: Callable[[int], object],
        hung_after_s: float = HUNG_AFTER_S,
    ) -> None:
        """`build_settings` takes a worker's number, and runs at each of its starts."""
        self._module, self._build_settings = module, build_settings
        self._hung_after_s = hung_after_s
        self.workers: dict[int, Worker] = {}

    def start(self, index: int, name: str, shared_fds: Sequence[int], answers: Answers) -> None:
        """Start a worker, and restart it whenever it exits. It may ask for the `answers`."""
        settings = partial(self._build_settings, index)
        answers = {STATE: lambda: True, **answers}
        self.workers[index] = Worker(
            WorkerProgram(name, self._module, settings, shared_fds, answers), self._hung_after_s
        )

    async def remove(self, index: int) -> None:
        """Stop a worker and wait for its exit."""
        self.workers[index].stop()
        await asyncio.shield(self.workers[index].task)
        del self.workers[index]

    async def poll(self) -> None:
        """Refresh each worker's state, and raise what has ended a supervisor."""
        for worker in self.workers.values():
            if worker.task.done():
                worker.task.result()
        await asyncio.gather(*[worker.poll() for worker in self.workers.values()])

    def is_responsive(self) -> bool:
        """Return whether no worker was silent at the latest poll."""
        return not any(worker.is_silent for worker in self.workers.values())

    async def merge_metrics(self, own: bytes) -> bytes:
        """Return this process's Prometheus text with that of each worker that answers."""
        if not self.workers:
            return own
        asking = [worker.program.ask(METRICS) for worker in self.workers.values()]
        texts = await asyncio.gather(*asking)
        return merge_expositions([add_worker_label(own, 0), *filter(None, texts)])

    def stop(self) -> None:
        """Begin to stop all workers."""
        for worker in self.workers.values():
            worker.stop()

    async def close(self) -> None:
        """Stop all workers and wait for their exit."""
        self.stop()
        tasks = [worker.task for worker in self.workers.values()]
        await asyncio.gather(*tasks, return_exceptions=True)
