"""Loads the records of a snapshot into a new cluster (decision 032).

    BeginRestore ─▶ BEGUN: the store was empty; the snapshot id is persisted
    PutRestored ──▶ LOADING: records are merged and acknowledged when durable
    EndRestore ───▶ COMPLETE

The records carry the old cluster's dots. If those became stable, records still to come would look
stale, so tombstone GC is off while LOADING, also across restarts. Every owner is sent all records
of its partitions, so a node that has received none knows no such dot.

A snapshot lacks collected tombstones, so the outcome of an earlier write to an absent item is
unknown. The client sends EndRestore only when every owner has everything; if that is interrupted, a
retry skips the COMPLETE nodes and ends the others.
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
"""Metadata name of the phase (one byte) followed by the snapshot id."""
BEGUN, LOADING, COMPLETE = b"b", b"t", b"w"
BARRIER = "restored"
"""Metadata name of an empty write: once it is durable, all earlier writes are."""
RETRY_MS = 100
"""Retry delay suggested to the client when the store is full."""
_ALL_KEYS = ItemKey(b""), ItemKey(b"\xff" * 8)


class RestoreService(Component):
    def __init__(
        self,
        store: RecordStore,
        actor: Actor,
        epoch: Callable[[], int],
        is_changing: bool,
        owns: Callable[[ItemKey], bool],
        absorb: Callable[[ItemKey, bytes], bool],
        begins_at: Callable[[int], None],
    ) -> None:
        """`is_changing` is true during a ring change. `owns` checks that a key is valid and owned
        here. `absorb` merges a record and raises CorruptData. `begins_at` sets the stamp up to
        which write outcomes are unknown."""
        self._store, self._actor = store, actor
        self._epoch, self._is_changing = epoch, is_changing
        self._owns, self._absorb, self._begins_at = owns, absorb, begins_at
        stored = store.get_meta(RESTORING) or b""
        self._phase, self._snapshot = stored[:1], stored[1:]

    def is_over(self) -> bool:
        """Return False while a restore is partly loaded."""
        return self._phase != LOADING

    def handlers(self) -> dict[type[Any], Handler]:
        return {BeginRestore: self._begin, PutRestored: self._put, EndRestore: self._end}

    def status(self, now_ms: float) -> dict[str, Any]:
        return {"restoring": not self.is_over()}

    def _begin(self, source: Source, request: BeginRestore, now: Instant) -> list[Effect]:
        resumes = request.snapshot == self._snapshot
        if resumes and self._phase == COMPLETE:
            return [Send(source, Restored(RESTORED, request.id, True))]
        reason = ""
        if self._is_changing:
            reason = "members are changing"
        elif self._phase == LOADING and not resumes:
            reason = "this node has part of another snapshot"
        elif not resumes and self._store.scan(*_ALL_KEYS, 1):
            reason = "records are here already"
        elif self._actor in request.writers:  # its dots would collide with the snapshot's
            reason = "this data directory is a copy from the old cluster"
        if reason:
            message = f"{reason}; restore the snapshot into a new cluster, or one --table"
            return _refuse(source, request.id, Failure(Code.INVALID_REQUEST, message))
        if not resumes:
            self._snapshot = request.snapshot
            self._begins_at(now.wall_ms << LOGICAL_BITS)
            self._set_phase(BEGUN)
        return self._reply_when_durable(source, request.id)

    def _put(self, source: Source, request: PutRestored, now: Instant) -> list[Effect]:
        if self._phase not in (BEGUN, LOADING):
            failure = Failure(Code.INVALID_REQUEST, "no snapshot is being restored")
            return _refuse(source, request.id, failure)
        if request.epoch != self._epoch():
            return _refuse(source, request.id, Failure(Code.WRONG_RING, "the members have changed"))
        if (cause := self._store.refusal()) is not None:
            full = Failure(Code.OVERLOADED, cause, retry_after_ms=RETRY_MS)
            return _refuse(source, request.id, full)
        if self._phase == BEGUN:
            self._set_phase(LOADING)
        try:
            for key, record in request.items:
                if not self._owns(key):
                    return [Disconnect(source, "a record is not for this node")]
                self._absorb(key, record)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        return self._reply_when_durable(source, request.id)

    def _end(self, source: Source, request: EndRestore, now: Instant) -> list[Effect]:
        if self._phase:
            self._set_phase(COMPLETE)
        return self._reply_when_durable(source, request.id)

    def _set_phase(self, phase: bytes) -> None:
        """Log the phase ahead of the records that follow."""
        self._phase = phase
        self._store.put_meta(RESTORING, phase + self._snapshot)

    def _reply_when_durable(self, source: Source, id: int) -> list[Effect]:
        answer = Send(source, Restored(RESTORED, id, self._phase == COMPLETE))
        self._store.put_meta(BARRIER, b"", OnDurable(lambda _: [answer]))
        return []


def _refuse(source: Source, id: int, failure: Failure) -> list[Effect]:
    return [Send(source, failed(id, failure))]
