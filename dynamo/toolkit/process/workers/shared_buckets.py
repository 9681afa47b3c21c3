"""Token buckets in memory that a server's workers share, so that a rate limit covers them all.

Dividing a limit among the workers would not do: one connection, or one hot key, uses one worker.

If a worker freezes while it holds the buckets' lock, each of the other workers counts only its own
requests. Together they can then admit more than a limit allows.
"""

import fcntl
import mmap
import os
import struct
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import inf

import mmh3

from dynamo.toolkit.process import libc
from dynamo.util.token_bucket import Bucket

__all__ = ["Bucket", "SharedBuckets"]

SLOTS = 16_384
"""Limits that are tracked at once. Beyond that the least recently used ones start full again."""
PROBES = 8
LOCK_TIMEOUT_S = 0.1
"""How long a worker waits for a frozen holder of the lock, once per stall. Until the lock is free
again, each worker applies the limits on its own."""

_SLOT = struct.Struct("=Qdd")
"""The hash of the subject, or 0; the tokens; the last refill, on the machine's monotonic clock."""


class SharedBuckets:
    """One process's view of the buckets."""

    def __init__(self, fd: int | None = None) -> None:
        """Use the memory that was inherited as `fd`, or create it. Raises OSError."""
        self.fd = _create_memory() if fd is None else fd
        self._memory = mmap.mmap(self.fd, SLOTS * _SLOT.size)
        self._is_stalled = False

    @contextmanager
    def hold(self, buckets: Sequence[Bucket]) -> Iterator[None]:
        """Give `buckets` their shared state, and store it afterwards. The body must not wait."""
        keys = [mmh3.hash64(bucket.subject, signed=False)[0] or 1 for bucket in buckets]
        self._is_stalled = not self._lock(0 if self._is_stalled else LOCK_TIMEOUT_S)
        if self._is_stalled:
            yield
            return
        try:
            for bucket, key in zip(buckets, keys, strict=True):
                stored, tokens, refilled_ms = _SLOT.unpack_from(self._memory, self._find(key))
                if stored == key:
                    bucket.tokens, bucket.refilled_ms = tokens, refilled_ms
            yield
        finally:
            for bucket, key in zip(buckets, keys, strict=True):
                if (refilled := bucket.refilled_ms) is not None:
                    _SLOT.pack_into(self._memory, self._find(key), key, bucket.tokens, refilled)
            fcntl.lockf(self.fd, fcntl.LOCK_UN)

    def close(self) -> None:
        self._memory.close()
        os.close(self.fd)

    def _lock(self, timeout_s: float) -> bool:
        """Return whether the lock was taken. Unlike a mutex, it is released if its holder dies."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            try:
                fcntl.lockf(self.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError, PermissionError:
                if time.monotonic() >= deadline_s:
                    return False
                os.sched_yield()  # a running holder needs microseconds, and `lockf` has no timeout
            else:
                return True

    def _find(self, key: int) -> int:
        """Return the offset of the key's slot, or else of a free or the least recently used one."""
        oldest = (inf, 0)
        for probe in range(PROBES):
            offset = (key + probe) % SLOTS * _SLOT.size
            stored, _, refilled_ms = _SLOT.unpack_from(self._memory, offset)
            if stored in (key, 0):
                return offset
            oldest = min(oldest, (refilled_ms, offset))
        return oldest[1]


def _create_memory() -> int:
    try:
        fd = libc.create_memory_file("rate limits")
    except OSError:
        with tempfile.TemporaryFile() as file:
            fd = os.dup(file.fileno())
    os.ftruncate(fd, SLOTS * _SLOT.size)
    return fd
