"""A new cluster takes the records of a snapshot (decision 032).

BeginRestore ─▶ nothing is here? ─▶ BEGUN: noted durably which snapshot it is
PutRestored ──▶ TAKING: merged as a replica merges, and acknowledged when it is durable
EndRestore ───▶ WHOLE: a node as any other

The records have the dots of the old cluster's writers. While some owners still lack them, nobody
may conclude that all have had them and that what comes later is stale: so no tombstone is removed
while a node is TAKING (`dynamo.repair.gc.tombstones`), also after a restart amid all this. All owners
of a partition are sent its records, so who was sent none knows no such dot.

What had been deleted in the old cluster, and its tombstone removed, is not in a snapshot: of an
item that is not here nobody can tell what became of writes from before the restore.

The end is said only when every owner has everything. If it is cut off there, some are WHOLE: they
are sent nothing again, and the others hear the end.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Disconnect, Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.snapshot import (
    RESTORED,
    BeginRestore,
    EndRestore,
    PutRestored,
    Restored,
)
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import Actor, Instant, ItemKey
from dynamo.ports import RecordStore

RESTORING = "restoring"
"""The name under which a store keeps how far it is with which snapshot."""
BEGUN, TAKING, WHOLE = b"b", b"t", b"w"
BARRIER = "restored"
"""A state that says nothing: when it is durable, so is all that was written before."""
RETRY_MS = 100
"""When a full store may have room again."""
_EVERYTHING = ItemKey(b""), ItemKey(b"\xff" * 8)


class RestoreService(Component):
    """One node's part in it."""

    serves = frozenset((BeginRestore, PutRestored, EndRestore))

    def __init__(
        self,
        store: RecordStore,
        actor: Actor,
        epoch: int,
        is_changing: bool,
        owns: Callable[[ItemKey], bool],
        absorb: Callable[[ItemKey, bytes], bool],
        begins_at: Callable[[int], None],
    ) -> None:
        """`is_changing`: whether members are; `owns`: whether an item key is one, and this node an
        owner of it; `absorb`: merges a record into the store, raises CorruptData; `begins_at`: told
        up to which stamp nobody can tell what became of writes."""
        self._store, self._actor = store, actor
        self._epoch, self._is_changing = epoch, is_changing
        self._owns, self._absorb, self._begins_at = owns, absorb, begins_at
        kept = store.get_meta(RESTORING) or b""
        self._phase, self._snapshot = kept[:1], kept[1:]

    def is_over(self) -> bool:
        """Whether no records are missing any more; so it is where none were restored."""
        return self._phase != TAKING

    def handlers(self) -> dict[type[Any], Handler]:
        """What a client says that restores a snapshot."""
        return {BeginRestore: self._begin, PutRestored: self._put, EndRestore: self._end}

    def status(self, now_ms: float) -> dict[str, Any]:
        """Whether one is under way."""
        return {"restoring": not self.is_over()}

    def _begin(self, source: Source, asked: BeginRestore, now: Instant) -> list[Effect]:
        goes_on = asked.snapshot == self._snapshot
        if goes_on and self._phase == WHOLE:
            return [Send(source, Restored(RESTORED, asked.id, True))]
        why = ""
        if self._is_changing:
            why = "members are changing"
        elif self._phase == TAKING and not goes_on:
            why = "part of another snapshot is here"
        elif not goes_on and self._store.scan(*_EVERYTHING, 1):
            why = "records are here already"
        elif self._actor in asked.writers:  # its dots would name other values than theirs
            why = "this directory is a copy of one of the old cluster"
        if why:
            told = f"{why}; a snapshot is restored into a new cluster"
            return _refused(source, asked.id, Failure(Code.INVALID_REQUEST, told))
        if not goes_on:
            self._snapshot = asked.snapshot
            self._begins_at(now.wall_ms << LOGICAL_BITS)
            self._note(BEGUN)
        return self._once_durable(source, asked.id)

    def _put(self, source: Source, asked: PutRestored, now: Instant) -> list[Effect]:
        if self._phase not in (BEGUN, TAKING):
            none = Failure(Code.INVALID_REQUEST, "no snapshot is being restored")
            return _refused(source, asked.id, none)
        if asked.epoch != self._epoch:
            return _refused(source, asked.id, Failure(Code.WRONG_RING, "the members have changed"))
        if (cause := self._store.refusal()) is not None:
            full = Failure(Code.OVERLOADED, cause, retry_after_ms=RETRY_MS)
            return _refused(source, asked.id, full)
        if self._phase == BEGUN:
            self._note(TAKING)
        try:
            for key, record in asked.items:
                if not self._owns(key):
                    return [Disconnect(source, "a record is not for this node")]
                self._absorb(key, record)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        return self._once_durable(source, asked.id)

    def _end(self, source: Source, asked: EndRestore, now: Instant) -> list[Effect]:
        if self._phase:
            self._note(WHOLE)
        return self._once_durable(source, asked.id)

    def _note(self, phase: bytes) -> None:
        """Ahead of all that is written from now on, in the same log."""
        self._phase = phase
        self._store.put_meta(RESTORING, phase + self._snapshot)

    def _once_durable(self, source: Source, id: int) -> list[Effect]:
        """Behind all that was written before, in the same log."""
        answer = Send(source, Restored(RESTORED, id, self._phase == WHOLE))
        self._store.put_meta(BARRIER, b"", OnDurable(lambda _: [answer]))
        return []


def _refused(source: Source, id: int, failure: Failure) -> list[Effect]:
    return [Send(source, failed(id, failure))]
