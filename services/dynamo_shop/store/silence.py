"""Detect a silent partition before the health probe does, for browsing and carts.

`pr=0` does not replace this. The store waits for a silent owner until its link closes, which takes
seconds, and a login needs R owners in any case. Pages must give up on both sooner.

A late read starts a check. Each round sends a quorum read, then completes a read from one replica.
The quorum is silent if no quorum read of SILENT_ROUNDS rounds has a response, and one more fails.
Rounds are counted instead of time, because a busy store or process slows both kinds of read.

See design/shop.md#carts-without-a-quorum.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import Context

from dynamo_client import Code, DeadlineExceeded, DynamoError, Failure, QuorumNotReached, Table
from dynamo_shop.util.shopping import IS_SHOPPING, LATE_S, is_silence_reported

ROUND_S, SILENT_ROUNDS = 0.05, 4
"""Raising either slows the first requests of a partition; lowering it takes a shorter pause of most
replicas for one."""
CHECK_S = 6.0
"""How long a check can last. By then the health probe has a verdict."""
NO_QUORUM = "most replicas are unreachable, so only browsing and carts work; retry later"


class SilenceDetector:
    def __init__(self) -> None:
        self.table: Table | None = None
        """An eventually consistent table with R > 1. Without one, only callers' reports apply."""
        self._is_silent = False
        self._cause = Failure(Code.QUORUM_NOT_REACHED)
        """The latest failure of a check's quorum read."""
        self._check: asyncio.Task[None] | None = None
        self._has_verdict = asyncio.Event()
        self._reads: set[asyncio.Timeout] = set()

    @property
    def applies(self) -> bool:
        """Whether the current request should do without a quorum."""
        return IS_SHOPPING.get() and (self._is_silent or is_silence_reported())

    def build_error(self) -> QuorumNotReached:
        return QuorumNotReached(self._cause._replace(message=NO_QUORUM))

    async def check(self) -> bool:
        """Start or join a check, and return whether the quorum is silent."""
        if self.table is not None:
            self._start_check(self.table)
            await self._has_verdict.wait()
        return self._is_silent

    @asynccontextmanager
    async def watch(self, needs_quorum: bool) -> AsyncIterator[None]:
        """Enclose a read. Raises QuorumNotReached if it waits for a silent quorum."""
        if self.table is None or not IS_SHOPPING.get():
            yield
            return
        loop, read = asyncio.get_running_loop(), asyncio.timeout(None)
        timer = loop.call_later(LATE_S, self._start_check, self.table)
        try:
            async with read:
                if needs_quorum:
                    self._reads.add(read)
                yield
        except TimeoutError:
            if not read.expired():
                raise
            raise self.build_error() from None
        finally:
            timer.cancel()
            self._reads.discard(read)

    def _start_check(self, table: Table) -> None:
        if self._check is None or self._check.done():
            self._has_verdict.clear()
            self._check = asyncio.create_task(self._run_check(table), context=Context())

    async def _run_check(self, table: Table) -> None:
        probes: list[asyncio.Task[None]] = []
        responded = asyncio.Event()

        async def probe_quorum(key: str, timeout_ms: float) -> None:
            try:
                await table.get(key, timeout_ms=timeout_ms)
            except (QuorumNotReached, DeadlineExceeded) as error:
                self._cause = error.failure
                return
            except DynamoError:  # a rejection, such as an overload, is a response too
                pass
            self._is_silent = False
            responded.set()

        try:
            with suppress(DynamoError, TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    while not responded.is_set():
                        key = f"silence probe {len(probes)}"
                        if len(probes) == SILENT_ROUNDS:
                            await probe_quorum(key, 1000 * ROUND_S)
                        if len(probes) >= SILENT_ROUNDS and not responded.is_set():
                            self._interrupt_reads()
                        probes.append(asyncio.create_task(probe_quorum(key, 1000 * CHECK_S)))
                        await asyncio.sleep(ROUND_S)
                        if not responded.is_set():
                            await table.get(key, r=1, timeout_ms=1000 * CHECK_S)
        finally:
            self._is_silent = False
            self._has_verdict.set()
            for probe in probes:
                probe.cancel()

    def _interrupt_reads(self) -> None:
        self._is_silent = True
        self._has_verdict.set()
        while self._reads:
            self._reads.pop().reschedule(0)
