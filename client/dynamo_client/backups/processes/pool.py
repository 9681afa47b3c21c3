"""Run jobs in processes that each have a connection of their own to the cluster.

`multiprocessing` would run the caller's main module again, or fork a process that has threads.

Some work is not divided:

- Taking a snapshot uses one process. So do embedded stores, a gateway's on-demand backups, and
  trial restores.
- A snapshot is one file without an index, so a process cannot seek to its own partitions: to
  restore it, every process reads the whole file.
- One process reads the log of a continuous backup, and sorts it in `TMPDIR`. If you give both
  `--at` and `--table`, that process also reads the backup.

Each process of a restore holds in memory one 4 MiB file of each backup in the chain, and two
batches of 2 MiB.
"""

import asyncio
import os
import pickle
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import chain, islice, pairwise
from subprocess import PIPE
from typing import Any

from dynamo.errors import DynamoError, InvalidRequest
from dynamo.toolkit.process.child import describe_exit, python_command
from dynamo.toolkit.process.platforms import require_posix
from dynamo.toolkit.process.workers.cores import count_workers
from dynamo_client._cluster.seeds import Seed
from dynamo_client.backups.processes.channel import (
    LENGTH_BYTES,
    REPLY_MARK,
    Advanced,
    Connection,
    ParentCall,
    encode_message,
)
from dynamo_client.database import Database
from dynamo_client.transfer.progress import run_concurrently

Report = Callable[[int], None]
"""Takes the number of items completed since its last call."""

PROCESS_COUNTS = range(1, 33)
DEFAULT_PROCESSES = 4
"""The most that start unasked. Raising it: more memory, and more load on the nodes."""
BYTES_PER_PROCESS = 128 << 20
"""Less data does not repay the start of a process."""
RANGES_PER_PROCESS = 4
"""Raising it evens out uneven partitions, and leaves more small files."""


class WorkerFailed(DynamoError):
    """A worker process could not start, or ended in the middle of a job."""

    kind = "worker failed"


def choose_processes(db: Database | None, wanted: int | None, data_bytes: int) -> int:
    """Return `wanted`, or a number that suits the cores and the data. Raises InvalidRequest."""
    is_embedded = db is not None and db._embedded is not None
    if wanted is None:
        if sys.platform == "win32":
            return 1
        # In a server that embeds Python, `sys.executable` is that server.
        if is_embedded or "python" not in os.path.basename(sys.executable or ""):
            return 1
        return max(1, min(count_workers(), DEFAULT_PROCESSES, data_bytes // BYTES_PER_PROCESS))
    if type(wanted) is not int or wanted not in PROCESS_COUNTS:
        raise InvalidRequest(f"processes must be 1 to {PROCESS_COUNTS[-1]}, not {wanted!r}")
    if wanted > 1 and is_embedded:
        raise InvalidRequest(f"an embedded store cannot use {wanted} processes; omit the option")
    if wanted > 1:
        require_posix(f"processes={wanted}", InvalidRequest)
    return wanted


def split_partitions(partitions: int, processes: int) -> list[range]:
    """Divide all partitions into consecutive ranges, one for each job."""
    count = 1 if processes == 1 else min(partitions, processes * RANGES_PER_PROCESS)
    bounds = (partitions * number // count for number in range(count + 1))
    return [range(first, end) for first, end in pairwise(bounds)]


async def run_jobs[Db: Database | None, Job, Result](
    db: Db,
    function: Callable[[Db, Job, Report], Awaitable[Result]],
    jobs: Iterable[Job],
    processes: int,
    *,
    report: Report,
    on_result: Callable[[Result], None] = lambda result: None,
) -> list[Result]:
    """Return the results in the order of the jobs. With one process, they run in this one.

    The function, the jobs and the results must be picklable. The first error, also of
    `on_result`, ends all processes and is raised. Raises WorkerFailed.
    """
    waiting, results = enumerate(jobs), dict[int, Result]()

    async def work(first: tuple[int, Job]) -> None:
        async with _start_worker(db) as worker:
            for number, job in chain([first], waiting):
                results[number] = await _call(worker, (function, job), report)
                on_result(results[number])

    if processes > 1:
        await run_concurrently(map(work, islice(waiting, processes)))
    else:
        for number, job in waiting:
            results[number] = await function(db, job, report)
            on_result(results[number])
    return [results[number] for number in sorted(results)]


def run_offline[Job, Result](
    function: Callable[[Job], Result], jobs: Iterable[Job], processes: int
) -> list[Result]:
    """Like `run_jobs`, for a blocking function that needs no cluster. Blocks."""
    if processes == 1:
        return [*map(function, jobs)]
    call = partial(_call_blocking, function)
    return asyncio.run(run_jobs(None, call, jobs, processes, report=lambda _: None))


async def _call_blocking[Job, Result](
    function: Callable[[Job], Result], db: None, job: Job, report: Report
) -> Result:
    return function(job)


@asynccontextmanager
async def _start_worker(db: Database | None) -> AsyncIterator[asyncio.subprocess.Process]:
    try:
        worker = await asyncio.create_subprocess_exec(
            *python_command(f"{__package__}.worker"),
            stdin=PIPE,
            stdout=PIPE,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
            start_new_session=True,
        )
    except OSError as error:
        raise WorkerFailed(f"cannot start a worker process: {error}; use --processes 1") from None
    try:
        assert worker.stdin is not None, "it is a pipe"
        worker.stdin.write(encode_message(_describe_connection(db)))
        yield worker
    finally:
        with suppress(ProcessLookupError):
            worker.kill()
        try:
            await worker.communicate()
        except asyncio.CancelledError:  # Another worker has failed too, and the loop may end next.
            await worker.communicate()
            raise


async def _call(worker: asyncio.subprocess.Process, request: object, report: Report) -> Any:
    assert worker.stdin is not None, "it is a pipe"
    assert worker.stdout is not None, "it is a pipe"
    worker.stdin.write(encode_message(request))
    while True:
        try:
            length = int.from_bytes(await worker.stdout.readexactly(LENGTH_BYTES))
            message = pickle.loads(await worker.stdout.readexactly(length))
        except asyncio.IncompleteReadError:
            problem = f"a worker process ended early: {describe_exit(await worker.wait())}"
            raise WorkerFailed(f"{problem}; if memory is short, lower --processes") from None
        if isinstance(message, Advanced):
            report(message.items)
        elif isinstance(message, ParentCall):
            result = await asyncio.to_thread(message.function)
            worker.stdin.write(encode_message(result, REPLY_MARK))
        elif message.error is not None:
            raise message.error
        else:
            return message.result


def _describe_connection(db: Database | None) -> Connection:
    """Add the addresses in use to the seeds, which may have left the cluster by now."""
    if db is None:
        return Connection({}, False)
    links = db._require_router().links
    linked = [Seed(*peer.route) for peer in links.peers.values() if peer.link and peer.route]
    options = {
        "seeds": tuple(dict.fromkeys([*db._seeds, *linked])),
        "reads": db._reads,
        "timeout_ms": db._timeout_ms,
        "cluster": links.cluster,
        "connect_timeout_ms": db._connect_timeout_ms,
        "session": False,
        "tls": db._tls,
        "access_key": db._access_key,
        "regions": db._regions,
    }
    return Connection(options, links.is_administrative)
