"""A shop to be hurt or measured: `dynamo-shop up`, which starts again what is killed.

async with OpenShop("--stock", "20") as shop:
    shop.facts["shop"] …; shop.kill("n2")
"""

import asyncio
import json
import os
import shutil
import signal
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from dynamo_bench.harness.cluster import CannotMeasure, free_base_port

NODES = ("n1", "n2", "n3")
FIRST_NODE = -500
"""From the port of the services."""
PORT_GROUPS, PORTS_EACH = (0, 100, 200, 400, 500), 10
START_S, STOP_S, POLL_S = 120.0, 60.0, 0.05
ATTEMPTS = 5
"""Ports that were free a moment ago may be taken by the time that they are wanted."""
LOG_TAIL_LINES = 25
TAKEN = ("is in use", "cannot be used for")
"""What is said of a port that somebody else has."""


class OpenShop:
    """All its processes, stopped and removed at the end."""

    def __init__(self, *options: str, directory: Path | None = None) -> None:
        """`options`: more of them for `up`. `directory`: where the data lies meanwhile."""
        self._options, self._parent = options, directory
        self._process: asyncio.subprocess.Process | None = None
        self.facts: dict[str, Any] = {}
        """What the ready file said."""

    async def __aenter__(self) -> "OpenShop":
        self._path = Path(tempfile.mkdtemp(prefix="dynamo-shop-", dir=self._parent))
        try:
            for _ in range(ATTEMPTS):
                if await self._starts():
                    return self
            raise CannotMeasure(f"no shop was opened:\n{self.log_tail()}")
        except BaseException:
            await self.__aexit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        try:
            if self._process is not None and self._process.returncode is None:
                await self._stop(self._process)
        finally:
            await asyncio.to_thread(shutil.rmtree, self._path, ignore_errors=True)

    @property
    def names(self) -> list[str]:
        """All that can be killed."""
        return ["shop", *self.facts["apart"], "vault", "provider", "sink", *NODES]

    def kill(self, name: str) -> bool:
        """`kill -9` a service or a node; false if it is not running."""
        run, store = Path(self.facts["run"]), self._path / "data" / "store"
        try:
            if name in NODES:
                pid = int((store / name / "node.pid").read_text())
            else:
                pid = int(json.loads((run / f"{name}.json").read_text())["pid"])
            os.kill(pid, signal.SIGKILL)
        except (FileNotFoundError, ProcessLookupError):
            return False
        return True

    async def ended(self) -> int:
        """The exit status, if it was asked to end. Raises TimeoutError."""
        assert self._process is not None, "it was started"
        return await asyncio.wait_for(self._process.wait(), STOP_S)

    def log_tail(self) -> str:
        """What was said last."""
        lines = (self._path / "log").read_text(errors="replace").splitlines()
        return "\n".join(lines[-LOG_TAIL_LINES:])

    async def _starts(self) -> bool:
        """Whether it is open; false if its ports were taken."""
        port = free_base_port(PORT_GROUPS, PORTS_EACH) - FIRST_NODE
        ready, began = self._path / "ready.json", time.monotonic()
        options = ["--port", str(port), "--data", str(self._path / "data"), *self._options]
        with (self._path / "log").open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", "dynamo_shop", "up", "--ready-file", str(ready)),
                *options,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        while not ready.exists():
            if self._process.returncode is not None:
                if any(words in self.log_tail() for words in TAKEN):
                    return False
                raise CannotMeasure(f"dynamo-shop up ended:\n{self.log_tail()}")
            if time.monotonic() - began > START_S:
                raise CannotMeasure(f"no shop after {START_S:.0f} s:\n{self.log_tail()}")
            await asyncio.sleep(POLL_S)
        self.facts = json.loads(ready.read_text())
        return True

    async def _stop(self, process: asyncio.subprocess.Process) -> None:
        process.send_signal(signal.SIGTERM)
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), STOP_S)
            return
        process.kill()
        raise CannotMeasure(f"no stop in {STOP_S:.0f} s:\n{self.log_tail()}")
