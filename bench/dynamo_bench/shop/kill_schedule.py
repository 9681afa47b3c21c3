"""A reproducible schedule of process kills."""

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import NamedTuple

from dynamo_bench.shop.process import OpenShop

APART = ("checkout", "inventory", "payment")
"""Services that also run in their own process: a second saga coordinator and two participants."""


class Kill(NamedTuple):
    at_s: float
    name: str


def drawn(seed: int, seconds: float, kills: int, processes: Sequence[str]) -> list[Kill]:
    """Spread kills over `seconds`, hitting every process once before any twice."""
    chance, names = Random(seed), list[str]()
    while len(names) < kills:
        names += chance.sample(processes, len(processes))
    each_s = seconds / kills if kills else 0.0
    return [
        Kill((number + chance.random()) * each_s, name) for number, name in enumerate(names[:kills])
    ]


async def kill_all(shop: OpenShop, plan: list[Kill], tell: Callable[[str], None]) -> list[Kill]:
    """Run the schedule; return the kills that found their process running."""
    loop, done = asyncio.get_running_loop(), list[Kill]()
    begin_s = loop.time()
    for kill in plan:
        await asyncio.sleep(max(0.0, begin_s + kill.at_s - loop.time()))
        if shop.kill(kill.name):
            tell(f"{kill.at_s:6.1f} s  kill -9 {kill.name}")
            done.append(kill)
    return done
