"""Real processes that stutter or hang: `dynamo doctor`, systemd's watchdog and the built-in one."""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from drivers.doctor_checks import Doctor
from processes.cluster_process import (
    DEADLINE_S,
    ENVIRONMENT,
    SMALL_NODE,
    ClusterProcess,
    free_port,
    until,
)

from dynamo.config import builtin
from dynamo.toolkit.health import reports
from dynamo.toolkit.process.child import ChildProcess, tie_to_parent
from dynamo.toolkit.process.liveness import STARTUP_S
from dynamo_node.config.renderer import render

pytestmark = [pytest.mark.integration, pytest.mark.slow]

BLOCKABLE_NODE = """
import signal, threading
from dynamo_node.cli import main
signal.signal(signal.SIGUSR1, lambda *_: threading.Event().wait())
main()
"""
"""SIGUSR1 blocks the event loop, while the other threads keep running."""
TIMEOUT_S = 4


class ServiceManager(asyncio.DatagramProtocol):
    """The watchdog of systemd.service(5) and sd_notify(3)."""

    def __init__(self) -> None:
        self.timeouts_s: list[float] = []
        self._reset_s = asyncio.get_running_loop().time()

    def datagram_received(self, data: bytes, _: object) -> None:
        fields = dict(line.split("=") for line in data.decode().splitlines())
        assert fields["WATCHDOG"] == "1"
        self.timeouts_s.append(int(fields["WATCHDOG_USEC"]) / 1e6)
        self._reset_s = asyncio.get_running_loop().time()

    def has_expired(self) -> bool:
        return asyncio.get_running_loop().time() - self._reset_s > self.timeouts_s[-1]

    async def until_reset(self) -> None:
        count = len(self.timeouts_s)
        await until(lambda: len(self.timeouts_s) > count + 2, "the node resets the watchdog")


@asynccontextmanager
async def manage(tmp_path: Path) -> AsyncIterator[tuple[ServiceManager, dict[str, str]]]:
    name = f"dynamo-test-{os.getpid()}-{tmp_path.name}"
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    listener.bind(f"\0{name}")
    loop = asyncio.get_running_loop()
    transport, manager = await loop.create_datagram_endpoint(ServiceManager, sock=listener)
    try:
        yield manager, {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": f"{TIMEOUT_S}000000"}
    finally:
        transport.close()


@asynccontextmanager
async def run_node(
    tmp_path: Path, environment: dict[str, str], workers: int = 1, output: list[str] | None = None
) -> AsyncIterator[ChildProcess]:
    config = builtin(1, str(tmp_path), free_port(workers))
    config = replace(config, partitions=16, nodes=(replace(config.nodes[0], workers=workers),))
    (tmp_path / "cluster.yml").write_text(render(config))
    options = "run", "--bootstrap", "--config", str(tmp_path / "cluster.yml"), "--name", "n1"
    command = tie_to_parent([sys.executable, "-c", BLOCKABLE_NODE, *options], signal.SIGKILL)
    lines = [] if output is None else output
    node = ChildProcess(command, on_stderr=lines.append, env=ENVIRONMENT | environment)
    try:
        await until(lambda: sum('"serving"' in each for each in lines) == workers, "it serves", 90)
        yield node
    finally:
        node.signal(signal.SIGKILL)
        await node.wait()


async def test_a_blocked_event_loop_lets_the_watchdog_expire(tmp_path: Path) -> None:
    async with manage(tmp_path) as (manager, environment), run_node(tmp_path, environment) as node:
        await manager.until_reset()
        assert (manager.timeouts_s[0], manager.timeouts_s[-1]) == (STARTUP_S, TIMEOUT_S)
        node.signal(signal.SIGUSR1)
        await until(manager.has_expired, "the watchdog expires")
        assert node.status is None


async def test_a_hung_worker_is_replaced_without_its_node(tmp_path: Path) -> None:
    async with (
        manage(tmp_path) as (manager, environment),
        run_node(tmp_path, environment, workers=2) as node,
    ):
        (pid_file,) = (tmp_path / "n1").glob("*/node.pid")
        hung = int(pid_file.read_text())
        os.kill(hung, signal.SIGSTOP)
        await until(lambda: int(pid_file.read_text()) != hung, "another process starts", 60)
        await manager.until_reset()
        assert node.status is None
        node.signal(signal.SIGTERM)
        assert await asyncio.wait_for(node.wait(), DEADLINE_S) == 0
        await until(lambda: manager.timeouts_s[-1] == STARTUP_S, "the stop is not limited")


async def test_a_blocked_node_exits_where_nothing_else_would_end_it(tmp_path: Path) -> None:
    environment, output = {"DYNAMO_NODE_WATCHDOG_S": str(TIMEOUT_S)}, list[str]()
    async with run_node(tmp_path, environment, output=output) as node:
        node.signal(signal.SIGUSR1)
        assert await asyncio.wait_for(node.wait(), DEADLINE_S) == 1
        assert "in <lambda>" in "".join(output)  # The stack may be deeper than the output's tail.


@pytest.mark.rotating
@pytest.mark.parametrize(("stopped_s", "running_s"), [(0.2, 0.2), (0.07, 0.03)])
async def test_a_stuttering_node_is_named(
    stopped_s: float, running_s: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def toggle(number: signal.Signals, following: signal.Signals) -> None:
        os.kill(cluster.pid("n1"), number)
        delay_s = stopped_s if number == signal.SIGSTOP else running_s
        timers.append(asyncio.get_running_loop().call_later(delay_s, toggle, following, number))

    timers: list[asyncio.TimerHandle] = []
    monkeypatch.setattr(reports, "STUTTER_SHARE", 0.1)
    async with ClusterProcess(tmp_path / "data", 1, command=SMALL_NODE) as cluster:
        try:
            async with Doctor(cluster.seeds).turns_red("pauses", "n1 stutters"):
                toggle(signal.SIGSTOP, signal.SIGCONT)
        finally:
            for timer in timers:
                timer.cancel()
