"""The per-key history of client operations.

Causality is derived from what clients observed, independently of the store's version vectors.
Writes are numbered per key, and a set of writes is an integer bit mask. A context covers:

    after a read that returned V   V, what V replaced, and every write acknowledged before the read
    after a put with context S     S and the put

`Write.replaces` is the set that its context covered, so it is transitively closed.

A read of a local table is bound only by the writes that its own region acknowledged. Methods take
that `region`; it is empty for all other tables, and for the checks after convergence.
"""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from dynamo.config import ConflictRule
from dynamo.crdt.documents import read_as_python
from dynamo.crdt.entries import Entry, Kind, Removal, decode_changes, encode_changes
from dynamo.model.types import OperationId
from dynamo.records.codec import decode_document_value
from dynamo.records.record import operation_stamp

Status = Literal["open", "acknowledged", "not applied", "unknown"]


class Context(NamedTuple):
    """The store's context token and the set of writes that it covers."""

    token: bytes | None
    seen: int
    stamp: int
    """The highest stamp that came with it."""


BLIND = Context(None, 0, 0)


class Write:
    """One put or delete, through all its attempts."""

    __slots__ = (
        "attempts",
        "client_notified",
        "duplicated",
        "invoked_ms",
        "key",
        "lww_order",
        "number",
        "operation",
        "payload",
        "removes",
        "replaces",
        "returned_ms",
        "status",
        "uncertain",
        "visible_payload",
    )

    def __init__(
        self,
        key: KeyHistory,
        number: int,
        operation: OperationId,
        payload: bytes | None,
        context: Context,
        now: float,
    ) -> None:
        self.key, self.number, self.operation, self.payload = key, number, operation, payload
        self.visible_payload, self.removes = _parse_effect(key.rule, payload)
        """The payload as reads return it, or None; and whether the write deletes anything."""
        self.replaces = context.seen
        self.invoked_ms = now
        self.returned_ms: float | None = None
        self.status: Status = "open"
        self.attempts = 0
        self.duplicated = False
        """Whether a copy was sent that is not marked as a retry."""
        self.client_notified = False
        """Whether the client received a put response, as opposed to only an outcome."""
        self.uncertain = 0
        """Attempts that a replica may hold."""
        self.lww_order = max(operation_stamp(operation), context.stamp + 1), operation
        """Later than the client's own stamps and every write that this one replaces."""

    @property
    def bit(self) -> int:
        """The set that holds this write alone."""
        return 1 << self.number

    def __repr__(self) -> str:
        what = "delete" if self.payload is None else self.payload[:24].decode(errors="replace")
        if self.key.rule == "crdt" and self.payload is not None:
            what = " and ".join(map(str, decode_changes(self.payload)))
        return f"<{self.key.name} #{self.number} {what} {self.status} {self.invoked_ms:.1f}>"


class Read(NamedTuple):
    """The constraints on a read, fixed when it begins."""

    began_ms: float
    acknowledged: int
    """Puts that it must return, or something that replaced them."""
    forbidden: int
    """Writes that it must not return: an acknowledged write had replaced them."""
    denied: int
    """Writes reported as not applied."""
    observed: int
    """The subset of `acknowledged` that reads with blocking repair returned."""
    gone: int
    """The subset of `forbidden` that those reads saw replaced."""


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
        """On a `sloppy` table, reads may be stale once a hint has been stored for the item."""
        self.table, self.rule, self.key, self.sloppy = table, rule, key, sloppy
        self.sort_key = sort_key
        self.name = "/".join([str(table), key.decode(), *([sort_key.decode()] if sort_key else [])])
        self.writes: list[Write] = []
        self.by_payload: dict[bytes, Write] = {}
        self.acknowledged = self.forbidden = self.denied = self.observed = self.gone = 0
        self.deleted = 0
        """Writes replaced by any delete, whether or not it was applied."""
        self.latest = (0, b"")
        """The highest `lww_order` of an acknowledged write."""
        self._by_region: dict[str, tuple[int, int]] = {}
        """The parts of `acknowledged` and `forbidden` that are due to each region."""

    def invoke(
        self, operation: OperationId, payload: bytes | None, context: Context, now: float
    ) -> Write:
        """Record the start of a write."""
        write = Write(self, len(self.writes), operation, payload, context, now)
        self.writes.append(write)
        if write.removes:
            self.deleted |= write.replaces
        if write.visible_payload is not None:
            self.by_payload[write.visible_payload] = write
        return write

    def acknowledge(self, write: Write, now: float, region: str = "") -> None:
        """Record that the write was reported as applied."""
        write.status, write.returned_ms = "acknowledged", now
        self.latest = max(self.latest, write.lww_order)
        self.forbidden |= write.replaces
        if write.visible_payload is not None:
            self.acknowledged |= write.bit
        if region:
            acknowledged, forbidden = self._by_region.get(region, (0, 0))
            acknowledged |= self.acknowledged & write.bit
            self._by_region[region] = acknowledged, forbidden | write.replaces

    def deny(self, write: Write, now: float) -> None:
        """Record that the write was reported as not applied."""
        write.status, write.returned_ms = "not applied", now
        self.denied |= write.bit

    def doubt(self, write: Write, now: float) -> None:
        """Record that the write's outcome is unknown."""
        write.status, write.returned_ms = "unknown", now

    def begin_read(self, now: float, region: str = "") -> Read:
        """What a read that begins now must and must not return."""
        if region:
            return Read(now, *self._by_region.get(region, (0, 0)), self.denied, 0, 0)
        acknowledged, forbidden = self.acknowledged | self.observed, self.forbidden | self.gone
        return Read(now, acknowledged, forbidden, self.denied, self.observed, self.gone)

    def show(self, read: Read, found: int) -> None:
        """Record a read with blocking repair. Later reads must be at least as new."""
        self.observed |= found
        self.gone |= self.replaced_by(found) | (read.acknowledged & ~found)
        self.latest = max([self.latest, *(self.writes[n].lww_order for n in numbers(found))])

    def replaced_by(self, writes: int) -> int:
        """Everything that any of these writes replaced."""
        replaced = 0
        for number in numbers(writes):
            replaced |= self.writes[number].replaces
        return replaced

    def durably_replaced(self) -> int:
        """Return the writes replaced by directly acknowledged writes, which W disks stored."""
        replaced = 0
        for write in self.writes:
            if write.client_notified:
                replaced |= write.replaces
        return replaced

    def context_of_read(self, token: bytes, found: int, read: Read, stamp: int) -> Context:
        seen = found | self.replaced_by(found) | read.acknowledged
        return Context(token, seen, stamp)

    def describe(self, writes: int) -> str:
        """Format a set of writes for a message."""
        return ", ".join(repr(self.writes[number]) for number in numbers(writes))


def numbers(writes: int) -> list[int]:
    """Return the write numbers in a bit mask, ascending."""
    found = []
    while writes:
        low = writes & -writes
        found.append(low.bit_length() - 1)
        writes ^= low
    return found


def found_changes(payloads: Iterable[bytes]) -> list[bytes]:
    """Reconstruct the changes in a CRDT document; each counter bit is one increment.

    A partly applied compound change yields a payload that matches no write.
    """
    found: list[list[Entry]] = []
    document = read_as_python(map(decode_document_value, payloads), (), bytes) or {}
    for name, value in document.items():
        if isinstance(value, set):
            found += [[Entry((name,), Kind.SET, element)] for element in sorted(value)]
            continue
        other = document.get(TWIN + name, 0)
        value &= ~document.get(name.removeprefix(TWIN), 0) if name.startswith(TWIN) else -1
        for bit in [1 << index for index in range(value.bit_length()) if value >> index & 1]:
            counts = [(name,), (TWIN + name,)] if other & bit else [(name,)]
            found.append([Entry(path, Kind.COUNTER, bit) for path in counts])
    return list(map(encode_changes, found))


TWIN = "twin "
"""The name prefix of the second counter in a compound change."""


def _parse_effect(rule: ConflictRule, payload: bytes | None) -> tuple[bytes | None, bool]:
    if payload is None or rule != "crdt":
        return payload, payload is None
    changes = decode_changes(payload)
    added = [change for change in changes if isinstance(change, Entry)]
    removes = any(isinstance(change, Removal) for change in changes)
    return (encode_changes(added) if added else None), removes
