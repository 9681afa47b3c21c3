"""Measures staleness: writes, and asks every owner for each write as it grows older.

    put through one owner ─▶ acknowledged ── t ──▶ asked for through each owner: there, or missed

A client that chooses who coordinates, all owners alike, as dynamo_bench.tuning.pbs.store has it. What is
of age at one moment is asked for in one frame to each node: with R=1 as clients do that read by
themselves, one replica's records; with a larger R by gets that the node coordinates.

t lies between two stamps of nodes, by the clock of one machine: of the frame that acknowledged the
write, and of the one that brought the records, which leaves as soon as the question is there.
Neither a late client nor a busy node makes t wrong.

An item may be written several times, each as soon as the one before is acknowledged and through the
next owner, and is asked for after the last: so it is seen how many versions readers are behind.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count, pairwise
from random import Random
from typing import NamedTuple, TypeAlias

from dynamo.messages.batch import (
    ITEMS_AT_ONCE_MAX,
    REPLICA_GETS,
    REPLICA_RECORDS,
    ReplicaGets,
)
from dynamo.messages.kv import FAILED, GET, GET_RESPONSE, PUT, PUT_RESPONSE, Get, Put
from dynamo.model.hlc import HybridClock
from dynamo.model.keys import item_key
from dynamo.model.types import ItemKey, TableId
from dynamo.records.codec import decode_record, payloads_of
from dynamo.records.record import operation_id
from dynamo.ring import Ring
from dynamo.ring.hashing import partition_of, token_of
from dynamo.wire import Message
from dynamo.wire.link import KIND_GOODBYE
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.tuning.pbs.line import Line

DEADLINE_MS = 5000
UNANSWERED_MAX = 2000
"""Operations; beyond it the machine is behind, and no more is written until it has caught up."""
FAILED_SHARE = 0.001
"""Of all operations: beyond it the cluster was not well, and the measure says nothing."""

Seen: TypeAlias = dict[tuple[int, int], list[tuple[int, float, int]]]
"""By R and W, of each read: between which ages it was meant to begin, how many ms after the
acknowledgement it did, and how many versions it was behind; who finds nothing is behind by all."""


class Schedule(NamedTuple):
    """When what is asked."""

    writes_per_s: float
    """Items."""
    seconds: float
    ages_ms: Sequence[float]
    """Each item is asked for once between every two neighbours of these."""
    quorums: Mapping[int, Sequence[int]]
    """The Ws of the writes, in turn, and for each the Rs of its reads."""
    quorums_one_in: int
    """Of so many times that an item is of age, it is asked for once with R above 1: that costs
    more."""
    versions: int = 1
    """Of each item."""
    tick_s: float = 0.01
    """So often questions go out. Raising it: fewer, longer frames; lowering it: the reverse, and
    more reads at the ages below it."""


class Written(NamedTuple):
    """An item whose last version was acknowledged at that moment of the nodes' clock."""

    item: ItemKey
    key: bytes
    w: int
    owners: Sequence[Line]
    version: int = 1
    acknowledged_ms: float = 0.0
    step: int = 0
    """Between which ages it is asked for. Not when the answer comes says that: the owner that has
    just written answers later than others, and would be missing among the youngest reads."""


class Question(NamedTuple):
    """What one node was asked in one message."""

    writes: Sequence[Written]
    r: int
    began_ms: list[float]
    """Of the frame that it was in; empty until the records are here."""


class Observer:
    """One measurement of a table."""

    def __init__(
        self, table: TableId, n: int, ring: Ring, schedule: Schedule, random: Random
    ) -> None:
        """`n`: the table's."""
        self._table, self._n, self._ring = table, n, ring
        self._schedule, self._random = schedule, random
        self._clock, self._numbers = HybridClock(0), count(1)
        self._lines: dict[str, Line] = {}
        self._puts: dict[int, Written] = {}
        self._asked: dict[int, Question] = {}
        self._due: list[tuple[float, int, Written]] = []
        """When which item is to be asked for next; the numbers only keep items from comparing."""
        self._seen: Seen = defaultdict(list)
        self._refused = 0
        self._failed: Message | None = None
        """The first refusal, or why a node hung up."""

    async def observe(self, places: Mapping[str, tuple[str, int]]) -> Seen:
        """Measure through the nodes that listen there, by their names. Raises OSError."""
        loop = asyncio.get_running_loop()
        try:
            for name, (host, port) in places.items():
                line = self._lines[name] = Line(self._received)
                await loop.create_connection(lambda line=line: line, host, port)  # type: ignore[misc]
            await self._go(loop.time())
        finally:
            for line in self._lines.values():
                line.close()
        return dict(self._seen)

    def check(self) -> None:
        """Raise CannotMeasure if more operations failed than in a cluster that is well."""
        lost = self._refused + len(self._puts) + len(self._asked)
        answered = sum(map(len, self._seen.values()))
        if lost > answered * FAILED_SHARE:
            why = f": {self._failed}" if self._failed else ""
            raise CannotMeasure(f"{lost} operations failed, {answered} did not{why}")

    async def _go(self, begin_s: float) -> None:
        """Write by the clock, ask for what is of age; at the end wait for the last answers."""
        schedule, loop, written = self._schedule, asyncio.get_running_loop(), 0
        while self._is_whole and (passed_s := loop.time() - begin_s) < schedule.seconds:
            while written < passed_s * schedule.writes_per_s:
                if len(self._asked) + len(self._puts) < UNANSWERED_MAX:
                    self._write(written)
                written += 1
            self._ask()
            await asyncio.sleep(schedule.tick_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(DEADLINE_MS / 1000):
                while self._is_whole and (self._due or self._puts or self._asked):
                    self._ask()
                    await asyncio.sleep(schedule.tick_s)

    @property
    def _is_whole(self) -> bool:
        """Whether no node has hung up."""
        return not any(line.is_lost for line in self._lines.values())

    def _write(self, number: int) -> None:
        """An item, through each owner in turn, and with each W."""
        key, ws = b"%d" % number, list(self._schedule.quorums)
        partition = partition_of(token_of(self._table, key), self._ring.partitions)
        names = self._ring.preference_list(partition, self._n)
        owners = [self._lines[name] for name in names if name in self._lines]
        if owners:
            w = ws[number // len(owners) % len(ws)]
            item = item_key(partition, self._table, key, b"")
            self._put(Written(item, key, w, owners), None)

    def _put(self, written: Written, context: bytes | None) -> None:
        """Its next version."""
        id, version = next(self._numbers), written.version
        self._puts[id] = written
        where = (self._ring.epoch, self._table, written.key, b"")
        operation = operation_id(self._clock.next(time.time_ns() // 1_000_000), 1, id)
        put = Put(PUT, id, DEADLINE_MS, *where, context, b"%d" % version, operation, written.w)
        written.owners[(int(written.key) + version) % len(written.owners)].send([put])

    def _ask(self) -> None:
        """Ask all owners for what is of age, in one frame to each node."""
        now_ms, due = time.monotonic() * 1000, list[Written]()
        while self._due and self._due[0][0] <= now_ms and len(due) < ITEMS_AT_ONCE_MAX:
            due.append(heappop(self._due)[2])
        if not due:
            return
        quorums, one_in = self._schedule.quorums, self._schedule.quorums_one_in
        rare = [each for each in due if not self._random.randrange(one_in)]
        for line in self._lines.values():
            mine, began_ms = [each for each in due if line in each.owners], list[float]()
            if not mine:
                continue
            id = self._question(mine, 1, began_ms)  # also where no R is 1: it tells when all began
            items = tuple(each.item for each in mine)
            messages: list[Message] = [ReplicaGets(REPLICA_GETS, id, 0, items)]
            for written in rare:
                where = (self._ring.epoch, self._table, written.key, b"")
                for r in quorums[written.w] if line in written.owners else ():
                    if r > 1:
                        id = self._question([written], r, began_ms)
                        messages.append(Get(GET, id, DEADLINE_MS, *where, r))
            line.send(messages)

    def _question(self, writes: Sequence[Written], r: int, began_ms: list[float]) -> int:
        id = next(self._numbers)
        self._asked[id] = Question(writes, r, began_ms)
        return id

    def _received(self, message: Message, sent_ms: float) -> None:
        kind = message[0]
        if kind == PUT_RESPONSE:
            written = self._puts.pop(message[1])
            if written.version < self._schedule.versions:
                self._put(written._replace(version=written.version + 1), message[2])
            else:
                self._acknowledged(written._replace(acknowledged_ms=sent_ms))
        elif kind == REPLICA_RECORDS:
            question, refused = self._asked.pop(message[1]), message[3]
            question.began_ms.append(sent_ms)
            for place, (written, record) in enumerate(
                zip(question.writes, message[2], strict=True)
            ):
                if place not in refused and 1 in self._schedule.quorums[written.w]:
                    self._note(written, 1, sent_ms, self._version(record))
        elif kind == GET_RESPONSE:
            (written,), r, (began_ms,) = self._asked.pop(message[1])
            self._note(written, r, began_ms, max(map(int, message[2]), default=0))
        elif kind in (FAILED, KIND_GOODBYE):
            self._failed = self._failed or message
            if kind == FAILED:
                self._refused += 1
                self._puts.pop(message[1], None)
                self._asked.pop(message[1], None)

    def _version(self, record: bytes | None) -> int:
        """The newest in a replica's record; 0: it has none."""
        if record is None or self._schedule.versions == 1:
            return int(record is not None)
        return max(map(int, payloads_of(decode_record(record), "siblings")), default=0)

    def _acknowledged(self, written: Written) -> None:
        """It is to be asked for at each age."""
        for step, ages_ms in enumerate(pairwise(self._schedule.ages_ms)):
            due_ms = written.acknowledged_ms + self._random.uniform(*ages_ms)
            heappush(self._due, (due_ms, next(self._numbers), written._replace(step=step)))

    def _note(self, written: Written, r: int, began_ms: float, version: int) -> None:
        t_ms = began_ms - written.acknowledged_ms
        self._seen[r, written.w].append((written.step, t_ms, written.version - version))
