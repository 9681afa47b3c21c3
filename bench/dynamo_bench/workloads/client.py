"""One client process of a load, led by `dynamo_bench.workloads.driver`.

{"do": "fill", "in_flight": 32}                           write its share of the items
{"do": "learn", "in_flight": 32}                          read those of the others
{"do": "work", "begin": T, "warm_up_s": 2, "seconds": 10, "in_flight": 32}   a closed loop
{"do": "work", …, "rate": 300}                            by the clock, so many a second
{"do": "work", …, "speed_up": 3600}                       a trace, so much faster than it was
"""

import asyncio
import json
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any
from zlib import crc32

import numpy as np
import uvloop

from dynamo_bench.chaos.load.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Answer, serve
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import closed_loop
from dynamo_bench.harness.ports import Table
from dynamo_bench.retail.dataset import BadRetailFile
from dynamo_bench.workloads.actions import Action, drawn
from dynamo_bench.workloads.load_client import Notes, Player
from dynamo_bench.workloads.mixes import REPLAY, profile_called
from dynamo_bench.workloads.trace import BadTrace, there_before, timed
from dynamo_client import RAW, DynamoError, connect

CONNECT_MS = 10_000


class Client:
    """What one process does when told."""

    def __init__(self, table: Table, spec: dict[str, Any]) -> None:
        """`spec`: a `Plan` of the driver, and which process this is of how many."""
        self._player = Player(table, Notes(0, 0))
        self._process, self._processes = spec["process"], spec["processes"]
        self._random = Random(f"{spec['seed']} {self._process}")
        self._file = Path(spec["file"]) if spec["file"] else None
        self._waiting = deque[Action]()
        """Of a trace: those whose time has come."""
        if spec["workload"] == REPLAY:
            self._items: list[Action] = list(
                there_before(action for _, action in timed(self._file))
            )
            self._actions: Iterator[Action] = iter(self._waiting.popleft, None)
            return
        asked = spec["keys"], spec["value_bytes"], spec["distribution"], self._file
        profile = profile_called(spec["workload"], *asked)
        self._items = [profile.action("update", number) for number in range(len(profile.sizes))]
        random = np.random.default_rng(self._random.getrandbits(64))
        self._actions = drawn(profile, self._process, self._processes, random)

    async def obey(self, do: str, **order: Any) -> Answer:
        """Do what a line says; the answer."""
        answer: Answer = await getattr(self, f"_{do}")(**order)
        return answer

    async def _fill(self, in_flight: int) -> Answer:
        mine = self._items[self._process - 1 :: self._processes]
        await for_each(mine, self._player.fill, in_flight=in_flight)
        return {"keys": len(self._items), "bytes": sum(item.size for item in self._items)}

    async def _learn(self, in_flight: int) -> Answer:
        """Else the first write of each would have to read it."""
        read, known = self._player.kept.read, self._player.kept.contexts
        others = [item for item in self._items if (item.key, item.sort_key) not in known]
        await for_each(others, lambda a: read(a.key, a.sort_key), in_flight=in_flight)
        return {}

    async def _work(
        self,
        begin: float,
        warm_up_s: float,
        seconds: float,
        in_flight: int | None = None,
        rate: float | None = None,
        speed_up: float | None = None,
    ) -> Answer:
        play, clock = self._player.play, time.monotonic
        self._player.notes = Notes(begin + warm_up_s, seconds)
        seconds += warm_up_s

        async def once() -> None:
            await play(next(self._actions), clock())

        async def at(intended_s: float) -> None:
            with suppress(DynamoError):  # it is noted
                await play(next(self._actions), intended_s)

        if in_flight:
            await asyncio.sleep(begin - clock())
            await closed_loop([once] * in_flight, seconds)
        elif rate:
            await open_loop(at, arrivals(self._random, rate, seconds), begin, clock)
        else:
            assert speed_up, "one of the three is said"
            await open_loop(at, self._replayed(speed_up, seconds), begin, clock)
        return self._player.notes.as_json()

    def _replayed(self, speed_up: float, seconds: float) -> Iterator[float]:
        """When this process's part of the trace is to happen. All of one item are in one part, so
        that their order is kept."""
        for at_s, action in timed(self._file):
            if at_s / speed_up >= seconds:
                return
            if crc32(action.key) % self._processes == self._process - 1:
                self._waiting.append(action)
                yield at_s / speed_up


async def run(spec: dict[str, Any]) -> None:
    """Obey until there are no more orders."""
    async with connect(
        spec["seeds"], reads=spec["reads"], connect_timeout_ms=CONNECT_MS
    ) as database:
        await serve(Client(database.table(spec["table"], RAW), spec).obey)


if __name__ == "__main__":
    try:
        uvloop.run(run(json.loads(sys.argv[1])))
    except (BadRetailFile, BadTrace, DynamoError, OSError) as error:
        sys.exit(str(error))
