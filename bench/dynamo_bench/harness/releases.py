"""Runs an earlier release from the git history, and compares its speed with this code's."""

import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from itertools import product
from pathlib import Path

from rich.table import Table

from dynamo.wire import frames
from dynamo_bench.harness.clients import ClientProcesses, Reply
from dynamo_bench.harness.cluster import PYTHON, CannotMeasure, Cluster
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds

SOURCE_ROOTS = (".", "node", "client", "services", "protos")
THIS, RELEASE = "this code", "the release"
SLOWDOWN_MAX = 1.1
"""The highest acceptable ratio of a cost to that of the release."""


def extract_release(revision: str, directory: Path, repository: Path | None = None) -> Path:
    """Unpack a revision's sources under `directory`, and return their path.

    `repository` defaults to the working directory. Raises CannotMeasure.
    """
    command = ["git", "archive", "--prefix=release/", "--end-of-options", revision]
    archive = subprocess.run(command, cwd=repository, capture_output=True)
    if archive.returncode:
        raise CannotMeasure(
            f"cannot read the revision {revision}: {archive.stderr.decode().strip()}; "
            "run this at the root of a full clone"
        )
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=directory, check=True)
    return directory / "release"


def build_python_command(checkout: Path, *more_paths: Path) -> tuple[str, ...]:
    """Return the command that runs Python on a checkout's sources."""
    paths = map(str, [*map(checkout.joinpath, SOURCE_ROOTS), *more_paths])
    return "/usr/bin/env", f"PYTHONPATH={os.pathsep.join(paths)}", *PYTHON


@contextmanager
def open_release(revision: str, directory: Path | None) -> Iterator[tuple[str, ...]]:
    """Yield the command that runs Python on a revision, to compare speed. Raises CannotMeasure."""
    if not str(frames.__file__).endswith(".py"):
        raise CannotMeasure(
            "this build is compiled, but the release would run from source; "
            "use an installation from source, such as .venv/bin/dynamo-bench"
        )
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as scratch:
        yield build_python_command(extract_release(revision, Path(scratch).absolute()))


async def measure_versions(
    module: str,
    cases: Sequence[str],
    release: str | None,
    rounds: int,
    seconds: float,
    value_bytes: int,
    directory: Path | None,
    create_cluster: Callable[..., Cluster] = Cluster,
) -> dict[tuple[str, str], list[Reply]]:
    """Give this code, and a release if named, a cluster and a client process that runs `module`.

    Return that process's replies to `case` and `seconds`, by case and THIS or RELEASE.
    """
    async with AsyncExitStack() as stack:
        versions: dict[str, Sequence[str]] = {THIS: PYTHON}
        if release:
            versions[RELEASE] = stack.enter_context(open_release(release, directory))
        clients: dict[str, ClientProcesses] = {}
        for version, python in versions.items():
            cluster = await stack.enter_async_context(create_cluster(directory, python=python))
            spec = {"seeds": cluster.seeds, "pids": cluster.pids, "value_bytes": value_bytes}
            client = ClientProcesses(module, spec, 1, cluster.data.parent, python)
            clients[version] = await stack.enter_async_context(client)

        async def measure(step: tuple[str, str]) -> Reply:
            case, version = step
            return await clients[version].ask(case=case, seconds=seconds)

        steps = product(cases, versions)
        return await run_rounds(
            rounds, steps, measure, log=create_step_logger(), describe=", ".join
        )


def build_release_table(revision: str, ratios: Mapping[str, Mapping[str, float]]) -> Table:
    """`ratios` has each case's figures, this code's over the release's; one is `throughput`."""
    figures = list(next(iter(ratios.values())))
    table = Table(f"× {revision}", *numeric_columns(*figures), "within 10 %", box=None)
    for case, each in ratios.items():
        costs = [1 / ratio if name == "throughput" else ratio for name, ratio in each.items()]
        verdict = "met" if max(costs) <= SLOWDOWN_MAX else "MISSED"
        table.add_row(case, *(f"{each[name]:.2f}" for name in figures), verdict)
    return table
