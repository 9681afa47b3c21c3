"""The supervisor starts, restarts, stops and kills real processes."""

import asyncio
import os
import select
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from signal import SIGKILL, SIGSTOP, SIGTERM
from typing import Any

import pytest
from processes.cluster_process import DEADLINE_S, ENVIRONMENT, until
from processes.cluster_process import run as run_program
from programs.linux_calls import pidfd_open

from dynamo.toolkit.process.child import LINE_BYTES_MAX, ChildProcess
from dynamo.toolkit.process.programs import Program, SocketProgram
from dynamo.toolkit.process.reporter import Reporter
from dynamo.toolkit.process.restarts import DELAY_S_MAX, RestartPolicy
from dynamo.toolkit.process.signals import DUPLICATE_WINDOW_S, StopSignalHandler
from dynamo.toolkit.process.supervisor import Supervised, Supervisor

pytestmark = pytest.mark.slow

SERVER = (sys.executable, "-S", str(Path(__file__).with_name("fake_server.py")))
POLICY = RestartPolicy(first_delay_s=0.01, startup_attempts=3)


class Recorder(Reporter):
    supervisor: Supervisor
    task: asyncio.Task[int]

    def __init__(self) -> None:
        self.messages: list[str] = []
        self.output: list[str] = []
        self.ready: list[str] = []
        self.retired: list[str] = []
        self.pids: list[dict[str, int]] = []

    def print_status(self, message: str) -> None:
        self.messages.append(message)

    def on_output(self, name: str, line: str) -> None:
        self.output.append(f"{name} {line}")

    def on_ready(self, name: str, details: Mapping[str, Any]) -> None:
        self.ready.append(name)

    def on_retired(self, name: str) -> None:
        self.retired.append(name)

    def on_all_ready(self, pids: dict[str, int]) -> None:
        self.pids.append(pids)

    async def wait_for_pids(self, times: int = 1) -> dict[str, int]:
        await until(lambda: len(self.pids) >= times, "all programs are ready")
        return self.pids[-1]

    async def stop(self) -> int:
        self.supervisor.stop()
        return await self.task


def server(name: str, behaviour: str = "serve") -> SocketProgram:
    return SocketProgram(name, lambda fd: (*SERVER, behaviour, str(fd)))


def file_server(file: Path, behaviour: str = "serve") -> Program:
    return Program(file.name, (*SERVER, behaviour, str(file)), file)


@asynccontextmanager
async def supervise(
    *stages: list[Supervised], policy: RestartPolicy | None = POLICY, timeout_s: float = DEADLINE_S
) -> AsyncIterator[Recorder]:
    run = Recorder()
    run.supervisor = Supervisor(stages, run, policy, stop_timeout_s=timeout_s, retired_status=3)
    run.task = asyncio.create_task(run.supervisor.run())
    try:
        async with asyncio.timeout(DEADLINE_S):
            yield run
    finally:
        run.supervisor.stop()
        await run.stop()


def is_running(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


@pytest.fixture(autouse=True)
def _python_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", ENVIRONMENT["PYTHONPATH"])


async def test_stages_start_in_order_and_stop_in_reverse(tmp_path: Path) -> None:
    async with supervise([file_server(tmp_path / "a")], [server("b")]) as run:
        pids = await run.wait_for_pids()
        assert await run.stop() == 0
        assert run.ready == list(pids) == ["a", "b"]
        assert run.output == ["a started", "b started", "b stopped", "a stopped"]
        assert not any(map(is_running, pids.values()))
        assert run.messages == []


@pytest.mark.parametrize(("victim", "other"), ["ab", "ba"])
async def test_killed_program_is_restarted(victim: str, other: str, tmp_path: Path) -> None:
    async with supervise([file_server(tmp_path / "a"), server("b")]) as run:
        before = await run.wait_for_pids()
        os.kill(before[victim], SIGKILL)
        after = await run.wait_for_pids(2)
        assert before[victim] != after[victim]
        assert before[other] == after[other]
        assert "(killed by SIGKILL); restarting in" in run.messages[0]
        assert run.messages[1] == f"{victim} is ready again"
        assert await run.stop() == 0


async def test_program_that_was_ready_is_always_restarted() -> None:
    async with supervise([server("a", "crash")]) as run:
        await run.wait_for_pids(POLICY.startup_attempts + 1)
        assert not run.task.done()


async def test_long_uptime_resets_the_failure_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.toolkit.process.supervisor.STABLE_UPTIME_S", 0)
    async with supervise([server("a", "fail")]) as run:
        await until(lambda: len(run.messages) > POLICY.startup_attempts, "further restarts")
        assert all(message.endswith("restarting in 0.0 s") for message in run.messages)


@pytest.mark.parametrize("uses_file", [False, True])
async def test_failed_startup_stops_everything(uses_file: bool, tmp_path: Path) -> None:
    failing = file_server(tmp_path / "b", "fail") if uses_file else server("b", "fail")
    async with supervise([server("a")], [failing], [server("c")]) as run:
        assert await run.task == 1
        assert len(run.messages) == POLICY.startup_attempts
        assert run.messages[-1].endswith("Last output:\n    disk not found")
        assert (run.ready, run.output[-1]) == (["a"], "a stopped")


@pytest.mark.parametrize("can_spawn", [False, True])
async def test_spawn_or_callback_error_stops_everything(can_spawn: bool) -> None:
    async def on_started() -> None:
        raise LookupError

    run = Recorder()
    second = server("b") if can_spawn else SocketProgram("b", lambda fd: ["too long" * 2**19])
    with pytest.raises(LookupError if can_spawn else OSError):
        await Supervisor([[server("a")], [second]], run, POLICY).run(on_started)
    assert run.output[-1] == "a stopped"


async def test_retired_program_stays_down_without_failure() -> None:
    async with supervise([server("a", "retired"), server("b", "retiring"), server("c")]) as run:
        pids = await run.wait_for_pids()
        assert sorted(pids) == ["b", "c"]
        os.kill(pids["b"], SIGTERM)
        assert list(await run.wait_for_pids(2)) == ["c"]
        assert await run.stop() == 0
        assert (run.messages, run.retired) == ([], ["a", "b"])


async def test_without_restarts_it_runs_until_the_last_exit() -> None:
    async with supervise([server("a"), server("b")], policy=None) as run:
        pids = await run.wait_for_pids()
        os.kill(pids["a"], SIGKILL)
        await until(lambda: run.messages, "the exit is reported")
        assert "it stays down because of --no-restart" in run.messages[0]
        assert is_running(pids["b"])
        os.kill(pids["b"], SIGKILL)
        assert await run.task == 1
        assert (run.messages[-1], len(run.pids)) == ("all processes have exited", 1)


async def test_hung_program_is_killed_after_the_timeout() -> None:
    async with supervise([server("a", "hang")], timeout_s=0.05) as run:
        pids = await run.wait_for_pids()
        assert await run.stop() == 1
        assert "killing a after waiting 0.05 s" in run.messages[0]
        assert not is_running(pids["a"])


async def test_second_stop_kills_immediately() -> None:
    async with supervise([server("a", "hang")]) as run:
        await run.wait_for_pids()
        run.supervisor.stop()
        assert await run.stop() == 1
        assert "killing a on request" in run.messages[0]


async def test_unclean_stops_are_reported() -> None:
    async with supervise([server("a", "unclean"), server("b", "hang")]) as run:
        pids = await run.wait_for_pids()
        os.kill(pids["b"], SIGKILL)  # As the OOM killer might.
        assert await run.stop() == 1
        assert sorted(run.messages) == [
            "a did not stop cleanly (exit status 4)",
            "b did not stop cleanly (killed by SIGKILL)",
        ]


async def test_no_program_outlives_a_killed_parent(tmp_path: Path) -> None:
    script = f"""
import asyncio, pathlib
from dynamo.toolkit.process.programs import Program, SocketProgram
async def main():
    file = pathlib.Path({str(tmp_path / "ready")!r})
    first = Program("a", (*{SERVER}, "serve", str(file)), file)
    second = SocketProgram("b", lambda fd: (*{SERVER}, "serve", str(fd)))
    with first.start(len) as (_, a), second.start(len) as (_, b):
        print((await a)["pid"], (await b)["pid"], flush=True)
        await asyncio.sleep(60)
asyncio.run(main())
"""
    parent = ChildProcess([sys.executable, "-c", script])
    await until(parent.output_tail, "both programs are ready")
    handles = [pidfd_open(int(pid)) for pid in parent.output_tail().split()]
    assert len(handles) == 2
    os.kill(int(parent.output_tail().split()[1]), SIGSTOP)
    parent.signal(SIGKILL)
    await parent.wait()
    for handle in handles:
        assert select.select([handle], [], [], DEADLINE_S)[0], "a program is still running"
        os.close(handle)


async def test_long_output_lines_are_split() -> None:
    lines: list[str] = []
    command = [sys.executable, "-S", "-c", f"print('x' * {LINE_BYTES_MAX + 5}, end='')"]
    assert await ChildProcess(command, on_stderr=lines.append).wait() == 0
    assert [len(line) for line in lines] == [LINE_BYTES_MAX, 5]


def test_backoff_doubles_to_its_maximum_with_jitter() -> None:
    for failures in range(1, 13):
        ceiling_s = min(0.1 * 2**failures, DELAY_S_MAX)
        assert ceiling_s / 2 <= RestartPolicy().choose_delay_s(failures) <= ceiling_s


@pytest.mark.parametrize("install", ["stop_signal()", "StopSignalHandler(len, len).install()"])
@pytest.mark.parametrize("wrapper", ["env", "nohup"])
async def test_sighup_is_handled_unless_it_was_ignored(wrapper: str, install: str) -> None:
    script = f"""
import asyncio, signal
from dynamo.toolkit.process.signals import StopSignalHandler, stop_signal
async def main():
    {install}
    print(callable(signal.getsignal(signal.SIGHUP)))
asyncio.run(main())
"""
    program = await run_program(wrapper, sys.executable, "-S", "-c", script)
    assert program.out == [str(wrapper != "nohup")]


def test_duplicate_signal_is_ignored() -> None:
    calls: list[str] = []
    now_s = 7.0
    handler = StopSignalHandler(
        lambda: calls.append("stop"), lambda: calls.append("first"), lambda: now_s
    )
    handler()
    handler()
    assert calls == ["first", "stop"]
    now_s += DUPLICATE_WINDOW_S
    handler()
    assert calls == ["first", "stop", "stop"]
