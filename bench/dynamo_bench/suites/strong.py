"""Strong tables beside tables of siblings, in turn, on one cluster in the same minutes.

put × 64        each worker on keys of its own, in either table
scattered × 64  the same in the strong table, each put through another node
get × 64        as put
update × 32     all workers count up one item of the strong table
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import cycle, repeat
from statistics import median
from typing import NamedTuple

from dynamo_bench.baseline.load import Load
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import Figures, Operate, closed_loop
from dynamo_bench.harness.random_coordinator import Anyone
from dynamo_client import StrongTable

KEYS, IN_FLIGHT, WRITERS = 2048, 64, 32

Put = Callable[[bytes, bytes], Awaitable[object]]


class Plan(NamedTuple):
    """How long it takes."""

    rounds: int = 3
    seconds: float = 10.0
    settle_s: float = 1.0


class Cells(NamedTuple):
    """Every measurement by its name, one per round."""

    figures: dict[str, list[Figures]]

    def ratio(self, strong: str, other: str) -> float:
        """The median of the rounds' ratios."""
        pairs = zip(self.figures[strong], self.figures[other], strict=True)
        return median(mine.ops_per_s / max(its.ops_per_s, 1e-9) for mine, its in pairs)

    def as_json(self) -> dict[str, object]:
        """The shape that scripts rely on."""
        return {
            "put_ratio": round(self.ratio("strong put", "put"), 3),
            "scattered_put_ratio": round(self.ratio("scattered put", "put"), 3),
            "get_ratio": round(self.ratio("strong get", "get"), 3),
            "updates_per_s": round(median(f.ops_per_s for f in self.figures["update"]), 1),
            "cells": {name: [f.as_json() for f in each] for name, each in self.figures.items()},
        }


async def measure(
    load: Load,
    strong: StrongTable,
    anyone: Anyone,
    value_bytes: int,
    plan: Plan,
    started: Callable[[str], None],
) -> Cells:
    """All cells, round by round. `load`: on the other table, with as many keys and bytes; `anyone`:
    on the strong one."""
    value = bytes(value_bytes)
    await load.fill()
    await for_each(_keys(0, 1), lambda key: strong.put(key, value), in_flight=IN_FLIGHT)
    cells = Cells({})

    async def note(name: str, workers: list[Operate]) -> None:
        started(name)
        await asyncio.sleep(plan.settle_s)
        cells.figures.setdefault(name, []).append(await closed_loop(workers, plan.seconds))

    for _ in range(plan.rounds):
        await note("put", [load.worker("put", at, IN_FLIGHT) for at in range(IN_FLIGHT)])
        await note("strong put", [_putter(strong.put, value, at) for at in range(IN_FLIGHT)])
        await note("scattered put", [_putter(anyone.put, value, at) for at in range(IN_FLIGHT)])
        await note("get", [load.worker("get", at, IN_FLIGHT) for at in range(IN_FLIGHT)])
        await note("strong get", [_getter(strong, at) for at in range(IN_FLIGHT)])
        await note("update", list(repeat(_counter(strong), WRITERS)))
    return cells


def _keys(first: int, step: int) -> list[bytes]:
    return [b"k%d" % number for number in range(first, KEYS, step)]


def _putter(put: Put, value: bytes, first: int) -> Operate:
    turns = cycle(_keys(first, IN_FLIGHT))
    return lambda: put(next(turns), value)


def _getter(table: StrongTable, first: int) -> Operate:
    turns = cycle(_keys(first, IN_FLIGHT))
    return lambda: table.get(next(turns))


def _counter(table: StrongTable) -> Operate:
    return lambda: table.update("count", lambda seen: b"%d" % (int(seen or 0) + 1))
