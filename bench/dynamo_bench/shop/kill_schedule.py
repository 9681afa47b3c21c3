"""A reproducible schedule of process kills."""

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, NamedTuple, Protocol

SEPARATE_SERVICES = ("checkout", "inventory", "payment")
"""Services that also run in their own process: a second saga coordinator and two participants."""


class KillableShop(Protocol):
    facts: dict[str, Any]

    @property
    def names(self) -> list[str]: ...

    def kill(self, name: str) -> bool: ...


class Kill(NamedTuple):
    at_s: float
    name: str


def draw_kills(seed: int, seconds: float, kills: int, processes: Sequence[str]) -> list[Kill]:
    """Spread kills over `seconds`, hitting every process once before any twice."""
    rng, names = Random(seed), list[str]()
    while len(names) < kills:
        names += rng.sample(processes, len(processes))
    each_s = seconds / kills if kills else 0.0
    return [
        Kill((number + rng.random()) * each_s, name) for number, name in enumerate(names[:kills])
    ]


async def kill_all(shop: KillableShop, plan: list[Kill], log: Callable[[str], None]) -> list[Kill]:
    """Run the schedule; return the kills that found their process running."""
    loop, done = asyncio.get_running_loop(), list[Kill]()
    begin_s = loop.time()
    for kill in plan:
        await asyncio.sleep(max(0.0, begin_s + kill.at_s - loop.time()))
        if shop.kill(kill.name):
            log(f"{kill.at_s:6.1f} s  kill -9 {kill.name}")
            done.append(kill)
    return done
