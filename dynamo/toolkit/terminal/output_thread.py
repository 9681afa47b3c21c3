"""Write a running command's stdout and stderr on a thread.

A pager, a full pipe or a stopped terminal can block a write for any time. On the event loop, that
would let the requests in flight expire, and the nodes would drop the client's links, snapshots and
leases. The loop therefore only queues its writes, and one thread performs them in order.
"""

import asyncio
import os
import signal
import sys
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO

from dynamo.toolkit.process.tasks import finish_in_thread

INTERRUPTED = 128 + signal.SIGINT
QUEUED_WRITES_MAX = 50_000
"""At this bound the loop does block. It holds more than a day of progress lines."""


@contextmanager
def queue_output() -> Iterator[None]:
    """Queue the writes to the standard streams, and wait for them at the end of the block.

    A program that has redirected or closed a stream keeps both as they are.
    """
    streams = sys.stdout, sys.stderr
    if streams != (sys.__stdout__, sys.__stderr__) or None in streams:
        yield
        return
    queue = _WriteQueue()
    try:
        with (
            redirect_stdout(_QueuedStream(sys.stdout, queue)),
            redirect_stderr(_QueuedStream(sys.stderr, queue)),
        ):
            yield
    finally:
        queue.close()
    queue.collect(keep=0)


async def write_output(data: bytes) -> None:
    """Write bytes to stdout, and wait until the reader has taken them."""
    if isinstance(sys.stdout, _QueuedStream):
        sys.stdout.queue.submit(_write_bytes, data)
        await drain_output()
    else:
        await finish_in_thread(_write_bytes, data)


def _write_bytes(data: bytes) -> None:
    """With PYTHONUNBUFFERED, a signal such as Ctrl-Z cuts a write short."""
    stream = sys.stdout.buffer
    while data:
        data = data[stream.write(data) :]
    stream.flush()


async def drain_output() -> None:
    """Wait until the reader has taken what was printed. Raises the error of a failed write.

    A command that prints without end must call this, so that its reader sets its pace.
    """
    if sys.stdout is not None:
        sys.stdout.flush()
    if isinstance(sys.stdout, _QueuedStream):
        await sys.stdout.queue.drain()


class _WriteQueue:
    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "output")
        self._pending: deque[Future[object]] = deque()

    def submit(self, write: Callable[..., object], *arguments: str | bytes) -> None:
        """Wait for the write, unless an event loop calls. Raises an earlier write's error."""
        if asyncio._get_running_loop() is None:
            self._thread.submit(write, *arguments).result()
            return
        self.collect(keep=QUEUED_WRITES_MAX - 1)
        self._pending.append(self._thread.submit(write, *arguments))

    async def drain(self) -> None:
        await asyncio.wrap_future(self._thread.submit(lambda: None))  # It runs after every write.
        self.collect(keep=QUEUED_WRITES_MAX)

    def close(self) -> None:
        """Wait for the writes. Ctrl-C abandons them and ends the process."""
        try:
            self._thread.shutdown()
        except KeyboardInterrupt:
            # An ordinary exit would wait, uninterruptibly, for the lock that a blocked write holds.
            os._exit(INTERRUPTED)

    def collect(self, *, keep: int) -> None:
        """Check the finished writes, and block until at most `keep` others remain.

        A failure is raised once, so that the command can still report on the other stream.
        """
        pending = self._pending
        while pending and (pending[0].done() or len(pending) > keep):
            error = pending.popleft().exception()
            if error is not None:
                pending.clear()
                raise error


class _QueuedStream:
    def __init__(self, stream: TextIO, queue: _WriteQueue) -> None:
        self._stream = stream
        self.queue = queue

    def write(self, text: str) -> int:
        self.queue.submit(self._stream.write, text)
        return len(text)

    def flush(self) -> None:
        self.queue.submit(self._stream.flush)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
