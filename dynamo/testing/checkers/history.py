"""What clients did and were told: per key, every write and read with its times.

Causality is followed by the clients' own knowledge, not by the store's vectors. Each write of a key
has a number; a set of writes is an integer with that many bits. A context is worth the set of
writes that its holder has seen, directly or through what they replaced:

    read that returned V       V, all that the writes in V replaced, and every write acknowledged
                               before the read began (what it did not return, it saw replaced)
    put by a holder of S       S and the put itself

So `write.replaces` is the set that a write's context was worth, and it is transitively closed.
"""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from dynamo.config import ConflictRule
from dynamo.crdt.documents import plain
from dynamo.crdt.entries import Entry, Kind, Removal, changes_of, packed_as_one
from dynamo.model.types import OperationId
from dynamo.records.codec import decode_shown
from dynamo.records.record import operation_stamp

Status = Literal["open", "acknowledged", "not applied", "unknown"]


class Context(NamedTuple):
    """What a client holds after a read or a put: the store's token and its worth."""

    token: bytes | None
    seen: int
    stamp: int
    """The highest stamp that came with it."""


BLIND = Context(None, 0, 0)


class Write:
    """One put or delete, through all its attempts."""

    __slots__ = (
        "attempts",
        "duplicated",
        "heard",
        "invoked_ms",
        "key",
        "number",
        "operation",
        "payload",
        "place",
        "removes",
        "replaces",
        "returned_ms",
        "shown",
        "status",
        "uncertain",
    )

    def __init__(
        self,
        key: "KeyHistory",
        number: int,
        operation: OperationId,
        payload: bytes | None,
        context: Context,
        now: float,
    ) -> None:
        self.key, self.number, self.operation, self.payload = key, number, operation, payload
        self.shown, self.removes = _read_as(key.rule, payload)
        """How a read finds it, None if it leaves nothing; whether it takes out what it replaces."""
        self.replaces = context.seen
        self.invoked_ms = now
        self.returned_ms: float | None = None
        self.status: Status = "open"
        self.attempts = 0
        self.duplicated = False
        """Whether a copy was sent that is not marked as a retry."""
        self.heard = False
        """Whether its author got a context for it."""
        self.uncertain = 0
        """Attempts that a replica may hold."""
        self.place = max(operation_stamp(operation), context.stamp + 1), operation
        """In the order of `lww`: above its client's stamps and all that it replaces."""

    @property
    def bit(self) -> int:
        """The set that holds this write alone."""
        return 1 << self.number

    def __repr__(self) -> str:
        what = "delete" if self.payload is None else self.payload[:24].decode(errors="replace")
        if self.key.rule == "crdt" and self.payload is not None:
            what = " and ".join(map(str, changes_of(self.payload)))
        return f"<{self.key.name} #{self.number} {what} {self.status} {self.invoked_ms:.1f}>"


class Read(NamedTuple):
    """A read under way: what was known when it began."""

    began_ms: float
    acknowledged: int
    """Puts that it must return, or something that replaced them."""
    forbidden: int
    """Writes that it must not return: an acknowledged write had replaced them."""
    denied: int
    """Writes that were told to be not applied."""
    shown: int
    """Of `acknowledged`: what a read with blocking repair had returned."""
    gone: int
    """Of `forbidden`: what such a read had seen replaced."""


class KeyHistory:
    """All writes of one item."""

    def __init__(
        self,
        table: int,
        rule: ConflictRule,
        key: bytes,
        sort_key: bytes = b"",
        *,
        sloppy: bool = False,
    ) -> None:
        """`sloppy`: a read promises nothing before the end, once a hint of the item was kept."""
        self.table, self.rule, self.key, self.sloppy = table, rule, key, sloppy
        self.sort_key = sort_key
        self.name = "/".join([str(table), key.decode(), *([sort_key.decode()] if sort_key else [])])
        self.writes: list[Write] = []
        self.by_payload: dict[bytes, Write] = {}
        self.acknowledged = self.forbidden = self.denied = self.shown = self.gone = 0
        self.deleted = 0
        """What deletes replaced, if they were applied."""
        self.latest = (0, b"")
        """The place of the latest acknowledged write."""

    def invoke(
        self, operation: OperationId, payload: bytes | None, context: Context, now: float
    ) -> Write:
        """A client begins a write."""
        write = Write(self, len(self.writes), operation, payload, context, now)
        self.writes.append(write)
        if write.removes:
            self.deleted |= write.replaces
        if write.shown is not None:
            self.by_payload[write.shown] = write
        return write

    def acknowledge(self, write: Write, now: float) -> None:
        """The write was told to be applied."""
        write.status, write.returned_ms = "acknowledged", now
        self.latest = max(self.latest, write.place)
        self.forbidden |= write.replaces
        if write.shown is not None:
            self.acknowledged |= write.bit

    def deny(self, write: Write, now: float) -> None:
        """The write was told to be not applied, and never to be."""
        write.status, write.returned_ms = "not applied", now
        self.denied |= write.bit

    def doubt(self, write: Write, now: float) -> None:
        """Nobody could tell what became of the write."""
        write.status, write.returned_ms = "unknown", now

    def begin_read(self, now: float) -> Read:
        """What a read that begins now must and must not return."""
        acknowledged, forbidden = self.acknowledged | self.shown, self.forbidden | self.gone
        return Read(now, acknowledged, forbidden, self.denied, self.shown, self.gone)

    def show(self, read: Read, found: int) -> None:
        """A read with blocking repair has returned this: none that begins later shows less, nor
        what this one saw replaced, whatever became of the writes themselves (atomic reads)."""
        self.shown |= found
        self.gone |= self.replaced_by(found) | (read.acknowledged & ~found)
        self.latest = max([self.latest, *(self.writes[n].place for n in numbers(found))])

    def replaced_by(self, writes: int) -> int:
        """Everything that any of these writes replaced."""
        replaced = 0
        for number in numbers(writes):
            replaced |= self.writes[number].replaces
        return replaced

    def durably_replaced(self) -> int:
        """What writes replaced whose authors got a context: W disks held these themselves."""
        replaced = 0
        for write in self.writes:
            if write.heard:
                replaced |= write.replaces
        return replaced

    def context_of_read(self, token: bytes, found: int, read: Read, stamp: int) -> Context:
        """The worth of a read's context."""
        seen = found | self.replaced_by(found) | read.acknowledged
        return Context(token, seen, stamp)

    def describe(self, writes: int) -> str:
        """The writes of a set, for people."""
        return ", ".join(repr(self.writes[number]) for number in numbers(writes))


def numbers(writes: int) -> list[int]:
    """The members of a set, ascending."""
    found = []
    while writes:
        low = writes & -writes
        found.append(low.bit_length() - 1)
        writes ^= low
    return found


def found_changes(payloads: Iterable[bytes]) -> list[bytes]:
    """The changes that a document shows, as their authors sent them: a counter has a bit for each
    (dynamo.testing.workloads.documents). One that is shown by half is none that anybody sent."""
    found: list[list[Entry]] = []
    document = plain(map(decode_shown, payloads), (), bytes) or {}
    for name, value in document.items():
        if isinstance(value, set):
            found += [[Entry((name,), Kind.SET, element)] for element in sorted(value)]
            continue
        other = document.get(TWIN + name, 0)
        value &= ~document.get(name.removeprefix(TWIN), 0) if name.startswith(TWIN) else -1
        for bit in [1 << place for place in range(value.bit_length()) if value >> place & 1]:
            counts = [(name,), (TWIN + name,)] if other & bit else [(name,)]
            found.append([Entry(path, Kind.COUNTER, bit) for path in counts])
    return list(map(packed_as_one, found))


TWIN = "twin "
"""Before the name of a counter: another one, which some changes count in as well."""


def _read_as(rule: ConflictRule, payload: bytes | None) -> tuple[bytes | None, bool]:
    if payload is None or rule != "crdt":
        return payload, payload is None
    changes = changes_of(payload)
    comes = [change for change in changes if isinstance(change, Entry)]
    removes = any(isinstance(change, Removal) for change in changes)
    return (packed_as_one(comes) if comes else None), removes
