"""Run the engine's blocking work in threads: group commits and paced checkpoints.

    writes ─▶ one group ─▶ log thread: one append, one fdatasync ─▶ Persisted
                           checkpoint thread: small synced slices with pauses between

The next group accumulates while one syncs, so groups grow with load. A failed sync is fatal,
because the disk's content is unknown until a restart reads it.

When writes outrun checkpoints, the checkpoint first stops pausing, then log groups are delayed.
Every kind of write waits for its group, so writers slow to the checkpoint's rate
(design/requests.md#overload).
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import structlog

from dynamo.errors import StorageFailed
from dynamo.metrics import Metrics
from dynamo.pacing import IDLE_STEP_MS, Governor
from dynamo.storage.engine import LogEngine
from dynamo.storage.files import DiskFull
from dynamo.storage.port import Engine, WriteGroup
from dynamo.toolkit.process import real_time as time
from dynamo_node.runtime.checkpoint_pace import PAUSE_S_MAX, choose_pause_share, measure_fill
from dynamo_node.runtime.worker import Worker

DISK_CHECK_S = 1.0
DISK_FULL_RETRY_S = 0.5
"""Delay before retrying a group on a full disk. None of its writes has been acknowledged."""
THROTTLE_FILL = 0.75
"""The memtable fill from which log groups are delayed. Raising it: longer bursts run at full speed;
lowering it: the memtable fills up less often."""
THROTTLE_S_MAX = 0.2
"""The delay per group at a full memtable. Raising it: peers and clients mistake the node for a
stalled one; lowering it: more writes are rejected and retried."""

log = structlog.get_logger()


def throttle_delay_s(fill: float) -> float:
    """Return the delay before the next log group at a memtable fill between 0 and 1."""
    pressure = (fill - THROTTLE_FILL) / (1 - THROTTLE_FILL)
    return THROTTLE_S_MAX * min(max(pressure, 0.0), 1.0)


class StorageDriver:
    """Schedules the log and checkpoint work of one engine."""

    def __init__(
        self,
        engine: Engine,
        persisted: Callable[[list[Any]], None],
        failed: Callable[[BaseException], None],
        metrics: Metrics,
        interval_ms: int | None,
    ) -> None:
        """`persisted` receives the tokens of each durable group, and `failed` a fatal error.

        With `interval_ms`, groups are acknowledged unsynced and the log is synced at that interval.
        """
        self._engine, self._persisted, self._failed = engine, persisted, failed
        self._commit_ms, self._group_writes = metrics.fsync_ms, metrics.commit_group
        self._interval_ms = interval_ms
        self._may_need_checkpoint: Callable[[], bool] = (
            engine.is_flush_due if type(engine) is LogEngine else engine.checkpoint_due
        )
        """Checked after each group. `_check_disk` starts the other checkpoints of a `LogEngine`."""
        self.checkpoints = 0
        self.checkpoint_ms = 0.0
        self._log_thread = Worker("log")
        self._checkpoint_thread = Worker("checkpoint")
        self.is_closing = False
        """Once set, no new work may be started on the engine."""
        self._busy = False
        self.governor = Governor()
        """Returns the share of its full pace that client latency allows; None without clients."""
        self._checkpointing: asyncio.Task[None] | None = None
        self._timers: list[asyncio.TimerHandle] = []
        self._retry: asyncio.TimerHandle | None = None
        self._checkpoint_deferred = False

    async def __aenter__(self) -> StorageDriver:
        self._loop = asyncio.get_running_loop()
        self._check_disk()
        if self._interval_ms is not None:
            self._sync_periodically()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Finish the running group and checkpoint. The caller closes the engine."""
        for timer in (*self._timers, *([self._retry] if self._retry else [])):
            timer.cancel()
        self.is_closing = True
        if self._checkpointing is not None:
            await asyncio.wait([self._checkpointing])
        await self._log_thread.close()
        await self._checkpoint_thread.close()

    def kick(self) -> None:
        """Start a group for any pending writes, unless one is running."""
        if not self._busy and self._engine.has_work():
            self._busy = True
            self._loop.call_soon(self._next_group)

    def measure_log_wait_s(self) -> float:
        """Return for how long the log's current write or sync has waited for the disk."""
        return self._log_thread.measure_wait_s()

    def _next_group(self) -> None:
        if self.is_closing or (group := self._engine.take_group()) is None:
            self._busy = False
            return
        self._log_thread.run(group.run, partial(self._group_done, group, time.perf_counter()))

    def _group_done(self, group: WriteGroup, started_s: float, error: BaseException | None) -> None:
        if error is not None:
            self._group_failed(group, error)
            return
        tokens = self._engine.synced(group)
        self._commit_ms.observe((time.perf_counter() - started_s) * 1000)
        self._group_writes.observe(len(tokens))
        self._persisted(tokens)
        if self._checkpointing is None and not self._engine.has_work():
            self._busy = False
        else:
            self._schedule_next_group()
        if self._may_need_checkpoint():
            self._checkpoint_if_due()

    def _group_failed(self, group: WriteGroup, error: BaseException) -> None:
        if not isinstance(error, DiskFull):
            self._failed(error)
            return
        if self._retry is None:
            log.error("disk full; writes are waiting for space", reason=str(error))
        self._retry = self._loop.call_later(DISK_FULL_RETRY_S, self._retry_group, group)

    def _retry_group(self, group: WriteGroup) -> None:
        started_s = time.perf_counter()

        def done(error: BaseException | None) -> None:
            if error is None:
                log.info("disk space is available again")
                self._retry = None
            self._group_done(group, started_s, error)

        self._log_thread.run(group.run, done)

    def _schedule_next_group(self) -> None:
        # A delay helps only while a checkpoint is making space.
        is_flushing = self._checkpointing is not None and not self._checkpoint_deferred
        if is_flushing and (delay_s := throttle_delay_s(measure_fill(self._engine.figures()))):
            self._loop.call_later(delay_s, self._next_group)
            return
        # Let the loop poll its sockets once before sealing the next group. The larger groups give 7
        # % more puts at 64 in flight.
        self._loop.call_soon(self._loop.call_soon, self._next_group)

    def _checkpoint_if_due(self) -> None:
        if self._checkpointing is None and not self.is_closing and self._engine.checkpoint_due():
            self._checkpointing = self._loop.create_task(self._checkpoint())

    async def _checkpoint(self) -> None:
        """Write the frozen table slice by slice."""
        checkpoint = self._engine.begin_checkpoint()
        if checkpoint is None:
            self._checkpointing = None
            return
        try:
            started, first, worked_s = time.perf_counter(), self._engine.figures(), 0.0
            for piece in checkpoint.slices():
                slice_started = time.perf_counter()
                await self._run_slice(piece)
                now, figures = time.perf_counter(), self._engine.figures()
                worked_s += now - slice_started
                # A longer slice waits for the disk, and holds no lock that requests need.
                self.governor.record_work(min((now - slice_started) * 1000, IDLE_STEP_MS))
                allowed = self.governor.share if self.governor.has_clients else None
                share = choose_pause_share(first, figures, now - started, allowed, worked_s)
                if share and not self.is_closing:
                    await asyncio.sleep(min((now - slice_started) * share, PAUSE_S_MAX))
            self._engine.checkpointed(checkpoint)
            self.checkpoints += 1
            self.checkpoint_ms += (time.perf_counter() - started) * 1000
            self._checkpoint_deferred = False
            self._loop.call_soon(self._checkpoint_if_due)
        except DiskFull as error:
            if not self._checkpoint_deferred:
                log.error("disk full; checkpoint deferred", reason=str(error))
            self._checkpoint_deferred = True
            self._engine.checkpoint_failed(checkpoint)
            await asyncio.sleep(DISK_FULL_RETRY_S)
        except Exception as error:
            self._failed(error)
        self._checkpointing = None

    def _check_disk(self) -> None:
        """Poll free space and retry a deferred checkpoint, which no write will trigger once the
        memtable is full."""
        try:
            self._engine.check_disk()
        except StorageFailed as error:
            self._failed(error)
            return
        self.kick()
        self._checkpoint_if_due()
        self._timers = [timer for timer in self._timers if not timer.cancelled()][-2:]
        self._timers.append(self._loop.call_later(DISK_CHECK_S, self._check_disk))

    def _sync_periodically(self) -> None:
        assert self._interval_ms is not None
        self._log_thread.run(self._engine.sync, self._interval_synced)

    def _interval_synced(self, error: BaseException | None) -> None:
        if error is not None:
            self._failed(error)
            return
        assert self._interval_ms is not None
        delay = self._loop.call_later(self._interval_ms / 1000, self._sync_periodically)
        self._timers.append(delay)
        self._checkpoint_if_due()  # It may have been waiting for this sync.

    async def _run_slice(self, piece: Callable[[], object]) -> None:
        finished: asyncio.Future[None] = self._loop.create_future()

        def done(error: BaseException | None) -> None:
            if error is None:
                finished.set_result(None)
            else:
                finished.set_exception(error)

        self._checkpoint_thread.run(piece, done)
        await finished
