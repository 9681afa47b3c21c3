"""Break something real, and see a check of `dynamo doctor` report it.

    async with Doctor(cluster.seeds).turns_red("nodes", "n2 at"):
        await cluster.stop("n2")

tests/architecture requires such a block for every check.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from structlog.testing import capture_logs
from timing.polling import pause
from typer.testing import CliRunner

from dynamo_client.cli import app

DEADLINE_S = 60

Report = dict[str, Any]


class Doctor:
    """Runs the command against one cluster."""

    def __init__(self, seeds: str, *options: str) -> None:
        self._options = ["--seeds", seeds, *options]

    async def run(self, *words: str, as_json: bool = False) -> tuple[int, str]:
        """Return the exit status and the output."""
        arguments = [*self._options, *["--json"] * as_json, "doctor", *words]
        with capture_logs():  # Nodes in this process log to standard output.
            result = await asyncio.to_thread(CliRunner().invoke, app, arguments)
        return result.exit_code, result.stdout

    async def until(self, condition: Callable[[Report], object], *words: str) -> Report:
        """Repeat the command until its JSON, with the exit `status` added, meets the condition."""
        deadline_s = asyncio.get_running_loop().time() + DEADLINE_S
        while True:
            status, text = await self.run(*words, as_json=True)
            report = {**json.loads(text), "status": status}
            if "error" not in report and condition(report):
                return report
            assert asyncio.get_running_loop().time() < deadline_s, report
            await pause()

    async def until_quiet(self, check: str, text: str) -> Report:
        """Wait until the check has no such finding."""
        return await self.until(lambda report: not _find_severities(report, check, text))

    @asynccontextmanager
    async def turns_red(
        self, check: str, text: str, severity: str = "warning"
    ) -> AsyncIterator[Report]:
        """Expect a finding with `text` after the block, and none before. Yields its report."""
        await self.until_quiet(check, text)
        report: Report = {}
        yield report
        report |= await self.until(lambda each: severity in _find_severities(each, check, text))
        assert report["checks"][check] in (severity, "critical")
        assert report["status"] in (1, 5)


def _find_severities(report: Report, check: str, text: str) -> list[str]:
    findings = [each for each in report["findings"] if each["check"] == check]
    return [each["severity"] for each in findings if text in each["problem"]]
