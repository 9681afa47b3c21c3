"""Run `dynamo-shop up` in a temporary directory for a benchmark or chaos run."""

import asyncio
import json
import os
import signal
from collections.abc import Sequence
from pathlib import Path

from dynamo.toolkit.process.child import python_command
from dynamo_bench.harness.cluster import CannotMeasure, UpProcess, free_base_port

NODES = ("n1", "n2", "n3")
FIRST_NODE = -500
"""The first store node's port, relative to the services' port."""
PORT_GROUPS, PORTS_EACH = (0, 100, 200, 400, 500), 11
START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 60.0


class ShopProcess(UpProcess):
    """A supervised shop."""

    def __init__(
        self,
        *options: str,
        directory: Path | None = None,
        executable: Path | None = None,
        log: Path | None = None,
        python: Sequence[str] = (),
    ) -> None:
        """Pass `options` to `up`, and keep the temporary data under `directory`.

        `executable` is the `dynamo-shop` of another installation, and `python` the command that
        runs another checkout. `log` gets all output.
        """
        super().__init__(directory, "dynamo-shop-", log)
        self._command = [str(executable)] if executable else python_command("dynamo_shop")
        self._python, self._port = python, 0
        self._options = options

    async def start(self, python: Sequence[str] = ()) -> None:
        """Start on the same data, from now on with `python` if given. Raises CannotMeasure."""
        if python:
            self._command = [*python, "-m", "dynamo_shop"]
        self._port = self._port or free_base_port(PORT_GROUPS, PORTS_EACH) - FIRST_NODE
        options = "--port", str(self._port), *self._options
        await self._run_up(self._command, options, START_TIMEOUT_S)

    async def stop(self) -> None:
        """Stop the shop and keep its data. Raises CannotMeasure."""
        if self._process is not None and self._process.status is None:
            status = await self._process.stop(STOP_TIMEOUT_S)
            if status == -signal.SIGKILL:
                raise CannotMeasure(
                    f"the shop did not stop within {STOP_TIMEOUT_S:g} s:\n{self.log_tail()}"
                )

    @property
    def names(self) -> list[str]:
        """The process names that `kill` accepts."""
        return ["shop", *self.facts["apart"], "vault", "provider", "sink", *NODES]

    def kill(self, name: str, signal_number: int = signal.SIGKILL) -> bool:
        """Send a signal to a service or node. Return False if it is not running."""
        run, store = Path(self.facts["run"]), self.data / "store"
        try:
            if name in NODES:
                pid = int((store / name / "node.pid").read_text())
            else:
                pid = int(json.loads((run / f"{name}.json").read_text())["pid"])
            os.kill(pid, signal_number)
        except FileNotFoundError, ProcessLookupError:
            return False
        return True

    async def ended(self) -> int:
        """Wait for `up` to exit and return its status. Raises TimeoutError."""
        assert self._process is not None, "the shop was never started"
        return await asyncio.wait_for(self._process.wait(), STOP_TIMEOUT_S)

    async def _create(self) -> None:
        await self.start(self._python)
