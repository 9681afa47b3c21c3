"""Measures the CPU time of an import and of a test, each in new processes and in paired rounds.

The column *Target* gives the project's goal: dynamo-kv should take at most that multiple of the
other program's CPU time.

Importing either client is compared with `import redis`, which is kept from loading OpenTelemetry.
The target is 1. A boto3 test on a shared cluster is compared with the same test on a moto server
that is reset each time. The target is 2. The test creates a table, and makes five puts and gets and
a scan. It also runs under xdist, and with a stream and a transaction.

The CPU time of a test includes its fixtures and the server's threads, but not the start of pytest
or of the server.
"""

import os
import resource
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import NamedTuple

from rich.table import Table

from dynamo_bench.harness.cluster import PYTHON, CannotMeasure
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores.adapter import INSTALL_HINT

REDIS = "import sys; sys.modules['opentelemetry'] = None; import redis"
"""redis-py would load OpenTelemetry where that is installed, which adds a third to its cost."""
IMPORTS = ("from dynamo_client import connect", "from dynamo_client import sync")
IMPORTS_PER_ROUND = 10
TESTS_PER_WORKER = 20
TESTS = {
    "test": ("test_items", 0),
    "test, 2 xdist workers": ("test_items", 2),
    "test with a stream and a transaction": ("test_stream_and_transaction", 0),
}
"""A function of `sample_tests.py`, and the number of workers."""
IMPORT_TARGET, TEST_TARGET = 1, 2
TIMEOUT_S = 600

Measure = Callable[[], float]


class Cost(NamedTuple):
    """Medians of the rounds. `ratio` is that of the rounds' ratios."""

    case: str
    cpu_ms: float
    peer: str
    peer_cpu_ms: float
    ratio: float
    target: float


async def measure_costs(rounds: int, directory: Path | None) -> list[Cost]:
    """Raises CannotMeasure."""
    if missing := [name for name in ("flask", "moto", "redis", "xdist") if not find_spec(name)]:
        raise CannotMeasure(f"{', '.join(missing)} not installed; {INSTALL_HINT}")
    imports = {code: partial(_run_python, "-c", code) for code in (REDIS, *IMPORTS)}
    for write_bytecode in imports.values():
        write_bytecode()
    samples = await _sample(rounds * IMPORTS_PER_ROUND, imports)
    costs = [
        _summarize(code, samples[code], "redis-py", samples[REDIS], IMPORT_TARGET)
        for code in IMPORTS
    ]
    for case, (test, workers) in TESTS.items():
        run = partial(_run_tests, test, workers, directory)
        sides = {f"{case}: {server}": partial(run, server) for server in ("dynamo-kv", "moto")}
        ours, moto = (await _sample(rounds, sides)).values()
        costs.append(_summarize(case, ours, "moto", moto, TEST_TARGET))
    return costs


def build_table(costs: Sequence[Cost]) -> Table:
    table = Table("", *numeric_columns("CPU ms", "peer", "ratio"), "target", box=None)
    for case, cpu_ms, peer, peer_cpu_ms, ratio, target in costs:
        verdict = f"{target:g}: {'met' if ratio <= target else 'MISSED'}"
        table.add_row(case, f"{cpu_ms:.0f}", f"{peer} {peer_cpu_ms:.0f}", f"{ratio:.2f}", verdict)
    return table


async def _sample(rounds: int, sides: Mapping[str, Measure]) -> dict[str, list[float]]:
    async def measure(name: str) -> float:
        return sides[name]()

    return await run_rounds(rounds, sides, measure, log=create_step_logger())


def _summarize(
    case: str, ours_s: list[float], peer: str, theirs_s: list[float], target: float
) -> Cost:
    ratio = median(a / b for a, b in zip(ours_s, theirs_s, strict=True))
    return Cost(case, median(ours_s) * 1000, peer, median(theirs_s) * 1000, ratio, target)


def _run_tests(test: str, workers: int, parent: Path | None, server: str) -> float:
    """Return the CPU seconds per test, without each worker's first, which starts a server."""
    arguments = ["-m", "pytest", "-q", "-p", "dynamo_pytest", "-p", "xdist", "-n", str(workers)]
    arguments += ["-c", "pytest.ini", "--pyargs", f"{__package__}.sample_tests::{test}"]
    variables = {
        "BENCH_SERVER": server,
        "BENCH_TESTS": str(TESTS_PER_WORKER * max(workers, 1)),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=parent) as scratch:
        Path(scratch, "pytest.ini").write_text("[pytest]\ndynamo_shared = true\n")
        _run_python(*arguments, directory=scratch, variables=variables)
        starts = [file.read_text().split()[1:] for file in Path(scratch).glob("*.cpu")]
    spent_s = sum(float(each[-1]) - float(each[0]) for each in starts if each)
    return spent_s / sum(len(each) - 1 for each in starts if each)


def _run_python(
    *arguments: str, directory: str | None = None, variables: Mapping[str, str] = {}
) -> float:
    """Return the CPU seconds of a new interpreter, from its start to its exit."""
    environment = {**os.environ, **variables}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(
        [*PYTHON, *arguments],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        raise CannotMeasure(f"python {arguments[0]} failed:\n{(done.stdout + done.stderr)[-2000:]}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
