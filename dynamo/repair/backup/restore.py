"""Loads the records of a snapshot into a node.

    BeginRestore ─▶ the stable vectors are reset, and earlier writes get an unknown outcome
    PutRestored ──▶ records are merged, and acknowledged when durable

Epochs begin and end a restore (`dynamo.membership.reconfiguration.restore_commands`).

A store may also hold the phase of a restore that an earlier release ran without epochs. If that
restore is half loaded, it counts as unfinished until another one replaces the tables.

The records carry the old cluster's dots. If those became stable, records still to come would look
stale, so tombstone GC is off until the end, also across restarts. Every owner is sent all records
of its partitions, so a node that has received none knows no such dot.

A snapshot lacks collected tombstones, so the outcome of an earlier write to an absent item is
unknown.

See design/backups.md#snapshots and design/backups.md#restores-close-their-tables.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Disconnect, Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.snapshot import (
    OCCUPANCY_RESPONSE,
    RESTORED,
    BeginRestore,
    OccupancyRequest,
    OccupancyResponse,
    PutRestored,
    Restored,
)
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.restores import Restores
from dynamo.model.types import Actor, Instant, ItemKey
from dynamo.ports import RecordStore

RESTORING = "restoring"
"""Metadata name of the phase (one byte) followed by the snapshot id."""
LOADING = b"t"
COMPLETE = b"w"
FENCED = "restore closes the node"
"""Metadata name, set with LOADING. Earlier releases served in that phase, so a node that one of
them left there stays open."""
BARRIER = "restored"
"""Metadata name of an empty write: once it is durable, all earlier writes are."""
RETRY_MS = 100
"""Retry delay suggested to the client when the store is full."""
_NOT_RESTORING = Failure(Code.INVALID_REQUEST, "no snapshot is being restored")
_COPIED = Failure(
    Code.INVALID_REQUEST,
    "this data directory is a copy from the old cluster; "
    "restore the snapshot into a new cluster, or one --table",
)


class RestoreService(Component):
    def __init__(
        self,
        store: RecordStore,
        actor: Actor,
        restores: Restores,
        find_occupied_table: Callable[[], str],
        epoch: Callable[[], int],
        owns: Callable[[ItemKey], bool],
        absorb: Callable[[ItemKey, bytes], bool],
        begins_at: Callable[[int], None],
    ) -> None:
        """`owns` checks that a key is valid and owned here. `absorb` merges a record and raises
        CorruptData. `begins_at` sets the stamp up to which write outcomes are unknown."""
        self._store, self._actor = store, actor
        self._epoch = epoch
        self._owns, self._absorb, self._begins_at = owns, absorb, begins_at
        self._restore, self._finished = restores.of_cluster, restores.finished
        self._find_occupied_table = find_occupied_table
        # Once epochs have replaced the tables, a phase from before is void.
        prefix = b"%d " % restores.epoch if restores.epoch else b""
        stored = store.get_meta(RESTORING) or b""
        stored = stored.removeprefix(prefix) if stored.startswith(prefix) else b""
        self._phase, self._snapshot = stored[:1], stored[1:]
        self._is_fenced = self._phase == LOADING and bool(store.get_meta(FENCED))

    def is_over(self) -> bool:
        """Return False while a restore of the cluster is unfinished."""
        return self._restore is None and self._phase != LOADING

    def is_fenced(self) -> bool:
        """Return whether a restore without epochs has loaded a part of its records."""
        return self._is_fenced

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            BeginRestore: self._begin,
            PutRestored: self._put,
            OccupancyRequest: self._report_occupancy,
        }

    def status(self, now_ms: float) -> dict[str, Any]:
        finished = self._snapshot.hex() if self._phase == COMPLETE else self._finished
        return {"restoring": not self.is_over(), "restored_from": finished}

    def _report_occupancy(
        self, source: Source, request: OccupancyRequest, now: Instant
    ) -> list[Effect]:
        table = self._find_occupied_table()
        return [Send(source, OccupancyResponse(OCCUPANCY_RESPONSE, request.id, table))]

    def _begin(self, source: Source, request: BeginRestore, now: Instant) -> list[Effect]:
        if self._actor in request.writers:  # its dots would collide with the snapshot's
            return _refuse(source, request.id, _COPIED)
        if self._restore is None:
            return _refuse(source, request.id, _NOT_RESTORING)
        if request.snapshot != self._restore.token.encode():
            reason = "another restore is unfinished; resume or abort it"
            return _refuse(source, request.id, Failure(Code.INVALID_REQUEST, reason))
        self._begins_at(now.wall_ms << LOGICAL_BITS)
        return self._reply_when_durable(source, request.id)

    def _put(self, source: Source, request: PutRestored, now: Instant) -> list[Effect]:
        if self._restore is None:
            return _refuse(source, request.id, _NOT_RESTORING)
        if request.epoch != self._epoch():
            return _refuse(source, request.id, Failure(Code.WRONG_RING, "the members have changed"))
        if (cause := self._store.refusal()) is not None:
            full = Failure(Code.OVERLOADED, cause, retry_after_ms=RETRY_MS)
            return _refuse(source, request.id, full)
        try:
            for key, record in request.items:
                if not self._owns(key):
                    return [Disconnect(source, "a record is not for this node")]
                self._absorb(key, record)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        return self._reply_when_durable(source, request.id)

    def _reply_when_durable(self, source: Source, id: int) -> list[Effect]:
        answer = Send(source, Restored(RESTORED, id, False))
        self._store.put_meta(BARRIER, b"", OnDurable(lambda _: [answer]))
        return []


def _refuse(source: Source, id: int, failure: Failure) -> list[Effect]:
    return [Send(source, failed(id, failure))]
