"""Several consumers share the changes of a table, and one that dies is replaced by the others.

async with orders.group("mailer", db.strong("ledger")) as changes:
    async for change in changes:
        ...

    beat ─▶ which slices are mine? (group_state) ─▶ a stream of each ─▶ the next change
      ▲                                                                       │
      └────── how far I have come: who asks for the next has dealt with it ◀──┘

Every change reaches a consumer; some reach two, where one has died, stood still, or had to give a
slice back before it said how far it was. Which member is at work is decided by a strong table.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Generic, Protocol, TypedDict, TypeVar
from uuid import uuid4

from dynamo.errors import CursorTooOld, InvalidRequest, Unavailable
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.streams.group_state import Sightings, Slice, State, beaten, founded

SLICES, SLICES_MAX = 4, 64
"""So many consumers may share the work. Each slice asks for the keys of all changes, and reads its
own items."""
LEASE_MS, LEASE_MS_MIN = 10_000.0, 100.0
"""After so long without a word a consumer is replaced. Raising it: later; lowering it: who takes
long for one change loses its slices meanwhile."""
BEATS = 4
"""In the time of a lease: some may fail."""
BEAT_MS_MIN = 1000.0
"""One of them may take so long, however short the lease."""
PATIENCE_MS = 30_000.0
"""A group that cannot be reached for so long is an error."""

T_co = TypeVar("T_co", covariant=True)
T = TypeVar("T")


Wanted = Callable[[ItemKey], bool]


class Stream(Protocol[T_co]):
    """The changes of a table."""

    def only(self, wanted: Wanted) -> "Stream[T_co]":
        """Leave all other items out."""

    async def begin(self) -> None:
        """From here on none is missed."""

    @property
    def cursor(self) -> bytes | None:
        """Behind what was taken."""

    @property
    def left(self) -> int:
        """How many writes are still to be told."""

    @property
    def ready(self) -> bool:
        """Whether one can be taken."""

    async def more(self) -> None:
        """Until one is ready."""

    def take(self) -> T_co:
        """The next one."""


class Leases(Protocol):
    """A strong table."""

    def with_codec(self, codec: Codec) -> "Leases":
        """The same, for other values."""

    def update(
        self,
        key: str,
        fn: Callable[[Any], Any],
        *,
        sort_key: str,
        timeout_ms: float,
    ) -> Awaitable[Any]:
        """Change an item step by step."""


class Watch(Protocol[T_co]):
    """How a table is followed."""

    def __call__(self, cursor: bytes | None = None, *, existing: bool = False) -> Stream[T_co]:
        """What is written behind the cursor, or all that exists and what is written from now on."""


class Options(TypedDict, total=False):
    """What may be said of a group; the number of slices by who begins it."""

    existing: bool
    """First all that is there, also when a cursor has become too old."""
    slices: int
    lease_ms: float


class _Reader(Generic[T]):
    """One slice that is read here."""

    __slots__ = ("handled", "stream", "task")

    def __init__(self, stream: Stream[T], cursor: bytes | None) -> None:
        self.stream, self.handled = stream, cursor
        self.task: asyncio.Task[None] | None = None


class Group(Generic[T]):
    """One consumer of a group: to be entered, then iterated, by one reader."""

    def __init__(
        self,
        table: str,
        name: str,
        leases: Leases,
        watch: Watch[T],
        *,
        existing: bool = False,
        slices: int = SLICES,
        lease_ms: float = LEASE_MS,
    ) -> None:
        """`watch`: follows the table. Raises InvalidRequest."""
        if type(slices) is not int or not 1 <= slices <= SLICES_MAX:
            raise InvalidRequest(f"a group has 1 to {SLICES_MAX} slices, not {slices!r}")
        if not lease_ms >= LEASE_MS_MIN:
            raise InvalidRequest(f"a lease is at least {LEASE_MS_MIN:.0f} ms, not {lease_ms!r}")
        self._key, self._name = groups_key(table), name
        self._leases = leases.with_codec(MSGPACK)
        self._watch, self._existing = watch, existing
        self._slices, self._lease_ms = slices, lease_ms
        self._me, self._others = uuid4().hex, Sightings()
        self._readers: dict[int, _Reader[T]] = {}
        self._until_ms = self._due_ms = 0.0
        """When this consumer's leases end unless it beats, and when it does."""
        self._said = founded(0, None)
        """The group as this consumer wrote it last, or tried to."""

    @property
    def slices(self) -> tuple[int, ...]:
        """Those that this consumer reads now; none while others do all the work."""
        return tuple(self._readers)

    @property
    def left(self) -> int:
        """How many writes a node had still to tell, in the slice that is furthest behind."""
        return max((reader.stream.left for reader in self._readers.values()), default=0)

    async def __aenter__(self) -> "Group[T]":
        await self._beat()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Give all back at once. After an error the last change counts as not dealt with."""
        if kind is None:
            self._settle()
        reached = self._reached()
        await self._drop([*self._readers])
        with suppress(Unavailable):  # then the others wait for the end of the lease
            await self._update(reached, leaves=True)

    def __aiter__(self) -> "Group[T]":
        return self

    async def __anext__(self) -> T:
        """The next change; the one before is dealt with. Raises CursorTooOld, Unavailable,
        CannotDecode, and then goes on."""
        self._settle()
        failing_since_ms = _clock_ms()
        while True:
            if _clock_ms() >= self._due_ms:
                try:
                    await self._beat()
                except Unavailable:
                    if _clock_ms() - failing_since_ms >= PATIENCE_MS:
                        raise
                    self._due_ms = _clock_ms() + self._lease_ms / BEATS / BEATS
            if _clock_ms() < self._until_ms:
                for at, reader in self._readers.items():
                    if reader.stream.ready:
                        self._readers[at] = self._readers.pop(at)  # the others first, next time
                        return reader.stream.take()
            await self._wait()

    def _settle(self) -> None:
        """All that was taken is dealt with."""
        for reader in self._readers.values():
            reader.handled = reader.stream.cursor or reader.handled

    def _reached(self) -> dict[int, Slice]:
        return {
            at: Slice(self._me, reader.handled, reader.stream.left)
            for at, reader in self._readers.items()
        }

    async def _beat(self) -> None:
        """Say how far the work is, and learn what is mine from now on. Where another one had it
        meanwhile, it goes on where that one was."""
        began_ms, reached = _clock_ms(), self._reached()
        try:
            state = await self._update(reached, leaves=False)
        except OutcomeUnknown:  # what it was to give back may be another's by now
            kept = self._said.held_by(self._me)
            await self._drop([at for at in self._readers if at not in kept])
            raise
        mine, self._slices = state.held_by(self._me), len(state.slices)
        self._until_ms = began_ms + self._lease_ms
        self._due_ms = began_ms + self._lease_ms / BEATS
        await self._drop([at for at, said in reached.items() if mine.get(at) != said])
        for at, slice_ in mine.items():
            if at not in self._readers:
                self._read(at, slice_.cursor)

    async def _update(self, reached: dict[int, Slice], *, leaves: bool) -> State:
        lease_ms = self._lease_ms

        async def changed(plain: dict[str, Any] | None) -> dict[str, Any]:
            if plain is None:
                state = founded(self._slices, await self._beginning())
            else:
                state = State.read(plain)
            gone = self._others.gone(state.members, _clock_ms())
            self._said = beaten(state, self._me, reached, gone, 0 if leaves else lease_ms)
            return self._said.plain()

        timeout_ms = max(BEAT_MS_MIN, lease_ms / BEATS)
        item = await self._leases.update(
            self._key, changed, sort_key=self._name, timeout_ms=timeout_ms
        )
        return State.read(item.value)

    async def _beginning(self) -> bytes | None:
        """The cursor of a new group."""
        if self._existing:
            return None
        stream = self._watch()
        await stream.begin()
        return stream.cursor

    def _read(self, at: int, cursor: bytes | None) -> None:
        slices = self._slices

        def wanted(key: ItemKey) -> bool:
            return partition_of_key(key) % slices == at

        stream = self._watch(cursor, existing=cursor is None).only(wanted)
        self._readers[at] = _Reader(stream, cursor)

    async def _drop(self, numbers: list[int]) -> None:
        """Read these slices no more."""
        tasks = [self._readers.pop(at).task for at in numbers]
        ended = [task for task in tasks if task is not None]
        for task in ended:
            task.cancel()
        await asyncio.gather(*ended, return_exceptions=True)

    async def _wait(self) -> None:
        """Until something is ready or the next beat is due."""
        waiting = []
        for reader in self._readers.values():
            if reader.task is None and not reader.stream.ready:
                reader.task = asyncio.create_task(reader.stream.more())
            if reader.task is not None:
                waiting.append(reader.task)
        left_s = max(0.0, self._due_ms - _clock_ms()) / 1000
        if not waiting:
            await asyncio.sleep(left_s)
            return
        await asyncio.wait(waiting, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        for at, reader in self._readers.items():
            if reader.task is not None and reader.task.done():
                task, reader.task = reader.task, None
                try:
                    task.result()
                except CursorTooOld:
                    if not self._existing:
                        raise
                    self._read(at, None)


def groups_key(table: str) -> str:
    """Under which key a strong table keeps the groups of a table; their names are sort keys."""
    return f"group of {table}"


def _clock_ms() -> float:
    return asyncio.get_running_loop().time() * 1000
