"""Keeps processes alive until told to stop.

    store, provider, sink ──all serve──▶ vault, services ──all serve──▶ opened() ──▶ … stop
                     dead ──(pause)──▶ started again

At the end those that need others go first; each is asked (SIGTERM), waited for, then killed.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Protocol

from dynamo_shop.local.life import Life, how_it_ended
from dynamo_shop.local.plan import Program

PAUSE_S_MIN, PAUSE_S_MAX = 0.2, 10.0
"""Before a dead process is started again: doubling, from the first death in a row."""
STEADY_S = 30.0
"""A life this long ends the row."""
ATTEMPTS_MAX = 3
"""Deaths before ever serving; then nothing else would come of another attempt."""
STOP_S = 20.0
"""What a stage may take to end. Raising it: what hangs delays the stop; lowering it: the store may
be killed while it writes down its state, and recovers at the next start."""


class Audience(Protocol):
    """Who is told what happens."""

    def say(self, text: str) -> None:
        """A sentence."""

    def line(self, name: str, text: str) -> None:
        """A line that a process wrote."""


class Keeper:
    """All processes of a shop."""

    def __init__(self, stages: Sequence[Sequence[Program]], audience: Audience) -> None:
        self._stages, self._audience = stages, audience
        self._lives: dict[str, Life] = {}
        self._served = {program.name: asyncio.Event() for stage in stages for program in stage}
        self._over, self._hurry = asyncio.Event(), asyncio.Event()
        self._status = 0

    async def run(self, opened: Callable[[], Awaitable[None]]) -> int:
        """Until `stop`, or until something cannot be started; the exit status. Raises what
        `opened` does, which is called once all serve."""
        keepers: dict[str, asyncio.Task[None]] = {}
        try:
            for stage in self._stages:
                for program in stage:
                    keepers[program.name] = asyncio.create_task(self._keep(program))
                await self._unless_over(partial(self._all_serve, stage))
            await self._unless_over(opened)
            await self._over.wait()
        finally:
            self._over.set()
            for stage in reversed(self._stages):
                names = [program.name for program in stage if program.name in keepers]
                await self._end({name: keepers[name] for name in names})
        return self._status

    def stop(self) -> None:
        """Stop everything cleanly; called again, kill what is left."""
        if self._over.is_set():
            self._hurry.set()
        self._over.set()

    async def _all_serve(self, stage: Sequence[Program]) -> None:
        for program in stage:
            await self._served[program.name].wait()

    async def _unless_over(self, act: Callable[[], Awaitable[None]]) -> None:
        """What is left undone once the end has come."""
        if self._over.is_set():
            return
        tasks: list[asyncio.Future[Any]] = [
            asyncio.ensure_future(act()),
            asyncio.ensure_future(self._over.wait()),
        ]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        done, _ = await asyncio.wait(tasks)
        for task in done:
            if not task.cancelled():
                task.result()

    async def _keep(self, program: Program) -> None:
        """One process, life after life."""
        loop, deaths = asyncio.get_running_loop(), 0
        while not self._over.is_set():
            born = loop.time()
            life = self._lives[program.name] = await Life.begin(program)
            if self._over.is_set():
                life.signal(signal.SIGTERM)
            status = await life.lived(
                lambda text: self._audience.line(program.name, text),
                lambda: self._serves(program.name),
            )
            del self._lives[program.name]
            if self._over.is_set():
                self._note_end(program.name, status)
                return
            lived_s = loop.time() - born
            deaths = 1 if lived_s >= STEADY_S else deaths + 1
            death = f"{program.name} ended after {lived_s:.1f} s ({how_it_ended(status)})"
            if deaths >= ATTEMPTS_MAX and not self._served[program.name].is_set():
                self._give_up(death, life)
                return
            pause_s = min(PAUSE_S_MIN * 2.0 ** min(deaths - 1, 16), PAUSE_S_MAX)
            self._audience.say(f"{death}; starting it again in {pause_s:.1f} s")
            await self._pause(pause_s)

    def _serves(self, name: str) -> None:
        if self._served[name].is_set():
            self._audience.say(f"{name} serves again")
        self._served[name].set()

    def _give_up(self, death: str, life: Life) -> None:
        words = "\n".join(f"    {line}" for line in life.last_words) or "    (nothing)"
        self._audience.say(f"{death} without ever serving; its last words:\n{words}")
        self._status = 1
        self._over.set()

    def _note_end(self, name: str, status: int) -> None:
        """Who was asked to end and failed at it is worth a word."""
        if status not in (0, -signal.SIGTERM, -signal.SIGKILL):
            self._audience.say(f"{name} did not stop cleanly ({how_it_ended(status)})")
            self._status = 1

    async def _pause(self, seconds: float) -> None:
        """Wait, but not beyond the end."""
        try:
            async with asyncio.timeout(seconds):
                await self._over.wait()
        except TimeoutError:
            pass

    async def _end(self, keepers: dict[str, "asyncio.Task[None]"]) -> None:
        """One stage: ask, wait, kill."""
        if not keepers:
            return
        self._signal(keepers, signal.SIGTERM)
        hurry = asyncio.create_task(self._hurry.wait())
        ended = asyncio.ensure_future(asyncio.wait(keepers.values()))
        await asyncio.wait((hurry, ended), timeout=STOP_S, return_when=asyncio.FIRST_COMPLETED)
        hurry.cancel()
        for name in self._lives.keys() & keepers.keys():
            self._audience.say(f"{name} is killed; it recovers at the next start")
            self._status = 1
        self._signal(keepers, signal.SIGKILL)
        await ended
        for keeper in keepers.values():
            keeper.result()

    def _signal(self, names: dict[str, "asyncio.Task[None]"], number: signal.Signals) -> None:
        for name in names:
            if name in self._lives:
                self._lives[name].signal(number)
