"""Restores a client whose process, machine or event loop was suspended.

    pause noticed ─▶ test each link ─▶ redial the dead ones ─▶ fetch the ring and the time

Meanwhile `Calls` holds new requests, each for at most half of its time. A request that was sent on
a dead connection would time out, or end with an unknown outcome. Links are tested rather than
replaced, because a busy event loop or a step of the wall clock looks like a pause too.

If connections were silently dropped during the pause, detecting that takes 150 to 300 ms.

See design/retries.md#late-requests.
"""

import asyncio
from contextlib import suppress

from dynamo.errors import DynamoError
from dynamo_client._cluster.discovery import catch_up, wait_for_dials
from dynamo_client._cluster.pauses import RESUME_TIMEOUT_MS
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router, fetch_view

LONG_PAUSE_MS = 2000.0
"""After so long a pause, a silent link counts as dead. By default its node has closed it."""
SILENT_MS = 150.0
"""How long a tested link may be silent, besides its round trip. Raising it delays the first call
after connections were dropped; lowering it replaces more links that are only slow."""


class Resumption:
    """Runs one recovery at a time."""

    def __init__(self, router: Router) -> None:
        self._router, self._loop = router, asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        router.calls.pauses.on_pause = self._on_pause
        router.calls.pauses.start(router.calls.now_ms())

    async def close(self) -> None:
        self._router.calls.pauses.stop()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def _on_pause(self, pause_ms: float, missed_ms: float) -> None:
        self._router.links.advance_stamps(missed_ms)
        self._loop.call_soon(self._start, pause_ms)  # a blocked caller must not create a task

    def _start(self, pause_ms: float) -> None:
        if self._task is not None:
            self._task.cancel()
        if self._router.calls.pauses.is_resuming:
            resume = self._resume(pause_ms, self._router.calls.pauses.noticed_ms)
            self._task = self._loop.create_task(resume, name="resume")

    async def _resume(self, pause_ms: float, noticed_ms: float) -> None:
        router, links = self._router, self._router.links
        may_be_dropped = pause_ms >= LONG_PAUSE_MS and links.embedded is None
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(RESUME_TIMEOUT_MS / 1000):
                    links.forget_failures()
                    peers = [*links.peers.values(), *links.relayed.values()]
                    await asyncio.gather(*[self._test(peer, may_be_dropped) for peer in peers])
                    await links.wait_until(links.has_link)
                    await wait_for_dials(router)
                    await catch_up(router)
                    if router.clock.may_have_paused(router.calls.now_ms()):
                        await router.sample_clocks()
        finally:
            if router.calls.pauses.finish(noticed_ms, router.calls.now_ms()):
                router.calls.release_held()

    async def _test(self, peer: Peer, may_be_dropped: bool) -> None:
        """Wait until the link responds, is lost or is silent. Old data in it proves nothing."""
        if (link := peer.link) is None:
            return
        response, received = asyncio.create_task(self._adopt_view(peer)), -1
        try:
            while not response.done() and received != link.bytes_in:
                received = link.bytes_in
                await asyncio.wait([response], timeout=(SILENT_MS + peer.rtt_ms) / 1000)
            if may_be_dropped and not response.done():
                link.abort("no response after this client was suspended")
                await response
        finally:
            response.cancel()

    async def _adopt_view(self, peer: Peer) -> None:
        router = self._router
        with suppress(DynamoError):
            router.adopt(await fetch_view(router.calls, router.clock, peer, RESUME_TIMEOUT_MS))
