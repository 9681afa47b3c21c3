"""The steps of a rehearsal.

1. Start the copy, create a table for each candidate, and write an item to all owners of each
   partition. Run the workload.
2. Hold back what the doomed nodes send, first to half of the others and then to all, and write
   through them. A real failure also takes unsent messages, but too few for a short run to see.
3. Kill them. Run the workload, which now also visits every partition, and read each disk.
4. Restart them, run the workload again, and read back every acknowledged write.

A busy machine fails requests too. So a failure counts only if it repeats while writes to the
control table are quick.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count, cycle
from random import Random
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.model.ignored_settings import drop_ignored
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.contexts import retry_fill
from dynamo_bench.harness.workloads.actions import Profile
from dynamo_bench.tuning.rehearsal.disks import take_census
from dynamo_bench.tuning.rehearsal.local_copy import (
    CONTROL,
    PARTITIONS,
    START_TIMEOUT_MS,
    Blueprint,
    LocalCopy,
    start_copy,
)
from dynamo_bench.tuning.rehearsal.outages import (
    Outage,
    OwnerSets,
    choose_worst,
    count_owners_lost,
    list_owner_sets,
)
from dynamo_bench.tuning.rehearsal.results import Observation, Outcome, Phase, Rehearsal
from dynamo_bench.tuning.rehearsal.subject import Subject
from dynamo_client import RAW, Database, Unavailable

PHASE_S = 5.0
RATE = 25.0
"""The workload's requests per second, for each table."""
CONTROL_INTERVAL_S = 0.1
RESPONSIVE_SHARE = 0.25
"""The machine is responsive while no control write takes this part of the timeout."""
REPEATED, ATTEMPTS = 4, 8
"""The failed reads and the failed writes that are repeated, and how often at most."""
LAST_WRITES_S, LAST_WRITES_FACTOR = 0.3, 3
"""The last writes have at least so long, and this many times as long as the same writes before."""
PATIENCE_S, POLL_S = 45.0, 0.2
"""For a write to arrive where it is awaited."""

Show = Callable[[str, float], None]
"""Takes the step that begins, if it is a fault or its end, and the completed fraction."""


class Script(NamedTuple):
    blueprint: Blueprint
    tables: Sequence[TableConfig]
    """The candidates, placed in the regions of the blueprint's ring."""
    outages: Sequence[Outage]
    """All that the requirement covers. Each leaves a node."""
    profile: Profile
    phase_s: float = PHASE_S


async def rehearse(script: Script, show: Show) -> Rehearsal:
    """Raises CannotMeasure, also if this machine is too busy for a verdict, or DynamoError."""
    blueprint = script.blueprint
    show("", 0.0)
    async with (
        start_copy(blueprint) as copy,
        copy.connect(blueprint.ring.names, blueprint.region) as db,
    ):
        subjects = [
            Subject(await _create_table(db, f"candidate{at}", table), script.profile)
            for at, table in enumerate(script.tables)
        ]
        originals = {name: node for node, name in copy.names.items()}
        owner_sets = [list_owner_sets(db.ring(), each.table, originals) for each in subjects]
        outages = choose_worst(script.outages, owner_sets, blueprint.down)
        stage = _Stage(copy, db, subjects, script.phase_s)
        await stage.fill()
        await asyncio.gather(*(copy.nodes[node].kill() for node in blueprint.down))
        observed = []
        for at, outage in enumerate(outages):

            def show_step(step: str, share: float, done: int = at) -> None:
                show(step, (done + share) / len(outages))

            observed.append(await stage.play(outage, show_step))
    outcomes = [*map(Outcome, script.tables, zip(*observed, strict=True), strict=True)]
    caveats = [*_compare_placement(script, owner_sets, outages)]
    return Rehearsal(outages, outcomes, script.phase_s, caveats)


async def _create_table(db: Database, name: str, table: TableConfig) -> TableConfig:
    """Creating it after the ring is planned gives it the owners that an altered table has."""
    rule = "siblings" if table.conflict_rule == "crdt" else table.conflict_rule
    size = {"regions": table.regions, "quorum": table.quorum} if table.regions else {"n": table.n}
    settings = {"conflict_rule": rule, "r": table.r, "w": table.w, "sloppy": table.sloppy, **size}
    if table.uses_fallbacks:
        settings["pr"] = table.r if table.effective_pr is None else table.effective_pr
    if table.is_strong:
        settings.pop("quorum", None)
    await db.create_table(name, timeout_ms=START_TIMEOUT_MS, **drop_ignored(settings))
    return db.view().by_name[name]


def _compare_placement(
    script: Script, owner_sets: Sequence[OwnerSets], outages: Sequence[Outage]
) -> Iterable[str]:
    """The copy has its own ring, with fewer partitions and no history of changes."""
    differences = set()
    for table, copied in zip(script.tables, owner_sets, strict=True):
        original = list_owner_sets(script.blueprint.ring, table)
        real = max(count_owners_lost(original, each.nodes) for each in script.outages)
        tried = max(count_owners_lost(copied, each.nodes) for each in outages)
        if real != tried:
            differences.add((table.n, tried, real))
    for n, tried, real in sorted(differences):
        yield f"At N={n}, an item lost up to {tried} owners in the copy, but can lose {real}."


class _Stage:
    """The copy, its client and its tables."""

    def __init__(
        self, copy: LocalCopy, db: Database, subjects: Sequence[Subject], phase_s: float
    ) -> None:
        self._copy = copy
        self._db = db
        self._subjects = subjects
        self._phase_s = phase_s
        self._timeout_s = copy.blueprint.timeout_s
        self._rounds = count()

    async def fill(self) -> None:
        """Return when each item is on all its owners, in every region."""
        for each in self._subjects:
            w = None if each.table.is_global else each.table.n
            writes = [partial(each.write, self._db, key, w) for key in (*each.quiet, *each.busy)]
            await asyncio.gather(*map(retry_fill, writes))
        for region in self._copy.blueprint.ring.regions:
            async with self._copy.connect(region.members, region.name) as db:
                if any(await asyncio.gather(*(_read_back(db, each) for each in self._subjects))):
                    raise CannotMeasure(f"the copy did not replicate its items to {region.name}")

    async def play(self, outage: Outage, show: Show) -> list[Observation]:
        """Take all tables through one outage."""
        copy, found = self._copy, {each: Observation() for each in self._subjects}
        up = [name for name, node in copy.nodes.items() if node.is_up]
        victims = [name for name in up if name in outage.nodes]
        survivors = [name for name in up if name not in outage.nodes]
        show("", 0.15)
        await self._run_phase("before", found)
        show(f"killing {outage.name} of the copy", 0.3)
        last = await self._kill(victims, survivors, found)
        await self._run_phase("outage", found)
        show("", 0.6)
        names = {int(each.table.id): each.table.name for each in self._subjects}
        census = await take_census(copy, outage.nodes, names)
        for subject, observation in found.items():
            census.count_losses(subject, last[subject], observation)
        show(f"restarting {outage.name} of the copy", 0.7)
        await asyncio.gather(*(copy.nodes[name].start() for name in victims))
        show("", 0.8)
        await self._run_phase("return", found)
        for subject, observation in found.items():
            if not observation.phases["return"].keeps_failing:
                observation.lost_after_return = await _read_back(self._db, subject)
        return [*found.values()]

    async def _kill(
        self, victims: Sequence[str], survivors: Sequence[str], found: dict[Subject, Observation]
    ) -> dict[Subject, list[bytes]]:
        """Kill the victims amid writes that others have yet to receive. Return those keys."""
        copy = self._copy
        if not victims:  # they are down already
            return self._name_keys()
        trips_ms = copy.blueprint.round_trips_ms
        nearest = sorted(survivors, key=lambda node: trips_ms.get(node, 0.0))
        lagging = nearest[: (len(nearest) + 1) // 2]
        async with copy.connect_confined(victims) as db:
            limit_s = self._timeout_s / 3
            taken_s = await self._write_all(db, self._name_keys(), limit_s) or limit_s
            window_s = max(LAST_WRITES_S, LAST_WRITES_FACTOR * taken_s)
            missed, unsent = self._name_keys(), self._name_keys()
            copy.hold(victims, lagging)
            await self._write_all(db, missed, window_s)
            copy.hold(victims, survivors)
            await self._write_all(db, unsent, window_s)

        async def read(db: Database, subject: Subject, key: bytes) -> None:
            is_current = await subject.is_current(db, key)
            found[subject].last_reads += 1
            found[subject].last_stale += not is_current

        async with copy.connect_confined(lagging) as db:
            await asyncio.gather(*(copy.nodes[name].kill() for name in victims))
            copy.discard_held(victims)
            reads = [read(db, at, key) for at in found for key in at.list_acknowledged(missed[at])]
            await _attempt_all(reads, window_s)
        return {each: missed[each] + unsent[each] for each in found}

    def _name_keys(self) -> dict[Subject, list[bytes]]:
        prefix = f"last{next(self._rounds)}"
        return {each: each.list_keys(prefix) for each in self._subjects}

    async def _write_all(
        self, db: Database, keys: dict[Subject, list[bytes]], seconds: float
    ) -> float:
        """Return the time until the last of the writes that succeeded within `seconds`, or 0."""
        return await _attempt_all([at.write(db, key) for at in keys for key in keys[at]], seconds)

    async def _run_phase(self, phase: Phase, found: dict[Subject, Observation]) -> None:
        logs = {subject: each.phases[phase] for subject, each in found.items()}
        async with self._time_control() as control_s, asyncio.TaskGroup() as group:
            for subject, log in logs.items():
                subject.begin_phase(log)
                group.create_task(self._run_workload(subject))
                if phase != "before":
                    group.create_task(self._visit_partitions(subject))
        for log in logs.values():
            log.lag_ms = 1000 * max(control_s)
        if phase != "before":
            repeated = await asyncio.gather(*map(self._repeat_failures, logs))
            for log, failing in zip(logs.values(), repeated, strict=True):
                log.keeps_failing = failing

    async def _run_workload(self, subject: Subject) -> None:
        requests = subject.draw_requests()

        async def operate(_: float) -> None:
            is_write, key = next(requests)
            await subject.request(self._db, key, is_write=is_write)

        offsets = arrivals(Random(subject.table.id), RATE, self._phase_s)
        await open_loop(operate, offsets, time.monotonic(), time.monotonic)

    async def _visit_partitions(self, subject: Subject) -> None:
        """A failure may affect a single partition, which the workload could miss."""
        pairs = zip(subject.quiet, subject.busy, strict=True)

        async def visit(_: float) -> None:
            quiet, busy = next(pairs)
            await asyncio.gather(
                subject.request(self._db, quiet, is_write=False),
                subject.request(self._db, busy, is_write=False),
                subject.request(self._db, busy, is_write=True),
            )

        offsets = (at * self._phase_s / PARTITIONS for at in range(PARTITIONS))
        await open_loop(visit, offsets, time.monotonic(), time.monotonic)

    async def _repeat_failures(self, subject: Subject) -> set[str]:
        """Return which of `reads` and `writes` still fail. Raises CannotMeasure."""
        failed = [*subject.failed]

        async def has_failed(is_write: bool, key: bytes) -> bool:
            with suppress(Unavailable):
                await (subject.write if is_write else subject.read)(self._db, key)
                return False
            return True

        for _ in range(ATTEMPTS):
            if not failed:
                return set()
            # The latest failures are the least likely to stem from the moment of the kill.
            reads = [each for each in failed if not each[0]][-REPEATED:]
            writes = [each for each in failed if each[0]][-REPEATED:]
            async with self._time_control() as control_s:
                results = await asyncio.gather(*(has_failed(*each) for each in reads + writes))
            again = [each for each, result in zip(reads + writes, results, strict=True) if result]
            if again and max(control_s) < RESPONSIVE_SHARE * self._timeout_s:
                return {"writes" if is_write else "reads" for is_write, _ in again}
            if not again:  # the others are few, or stem from one short disturbance
                rest = [each for each in failed if each not in reads + writes]
                results = await asyncio.gather(*(has_failed(*each) for each in rest))
                again = [each for each, result in zip(rest, results, strict=True) if result]
            failed = again
        if not failed:
            return set()
        raise CannotMeasure(
            "this machine is too busy for a rehearsal: even requests that need one node were "
            "slow; run `tune` on a quieter machine"
        )

    @asynccontextmanager
    async def _time_control(self) -> AsyncIterator[list[float]]:
        """Yield the seconds that each control write takes, including any wait for its turn."""
        taken_s = [0.0]
        due_s = time.monotonic()

        async def write_forever() -> None:
            nonlocal due_s
            for number in cycle(range(PARTITIONS)):
                with suppress(Unavailable):
                    await self._db.table(CONTROL, RAW).put(b"%d" % number, b"")
                taken_s.append(time.monotonic() - due_s)
                due_s = time.monotonic() + CONTROL_INTERVAL_S
                await asyncio.sleep(CONTROL_INTERVAL_S)

        writer = asyncio.create_task(write_forever())
        try:
            yield taken_s
        finally:
            taken_s.append(time.monotonic() - due_s)
            writer.cancel()
            await asyncio.wait([writer])


async def _attempt_all(requests: Sequence[Awaitable[None]], seconds: float) -> float:
    """Run the requests for `seconds` at most. Return the time until the last that succeeded."""
    began_s = ended_s = time.monotonic()

    async def attempt(request: Awaitable[None]) -> None:
        nonlocal ended_s
        with suppress(Unavailable):
            await request
            ended_s = time.monotonic()

    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.gather(*map(attempt, requests))
    return ended_s - began_s


async def _read_back(db: Database, subject: Subject) -> int:
    """Wait until reads find each acknowledged write. Return how many they never found.

    Raises CannotMeasure if no read of some item succeeded, because that says nothing about it.
    """
    absent = set(subject.list_acknowledged())
    outdated: set[bytes] = set()
    deadline_s = time.monotonic() + PATIENCE_S

    async def look(key: bytes) -> None:
        with suppress(Unavailable):
            (absent.discard if await subject.is_current(db, key) else outdated.add)(key)

    while True:
        await asyncio.gather(*map(look, [*absent]))
        if not absent or time.monotonic() > deadline_s:
            if unread := absent - outdated:
                raise CannotMeasure(
                    f"the copy answered no read of {len(unread)} items in {PATIENCE_S:.0f} s; run "
                    "`tune` on a quieter machine"
                )
            return len(absent)
        await asyncio.sleep(POLL_S)
