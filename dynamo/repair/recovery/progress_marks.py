"""Detects a disk image that was taken since the node's last start.

    items are written ─▶ log the next mark ─▶ once it is durable, send it to the witnesses
    a handshake returns the last mark that the peer received ─▶ compare it with the local one

A *mark* is a boot number and a count. The *witnesses* are the co-owners on other nodes.

Invariant: a mark is sent only when it is durable, so no peer knows a higher count of a boot than an
intact disk does. A boot without a local count is no evidence. An idle node logs no marks.

See design/repair.md#rolled-back-disks.
"""

from collections.abc import Collection
from functools import partial
from typing import Any, TypeAlias

import msgspec

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.membership import PROGRESS_MARK, ProgressMark
from dynamo.model.types import Instant, NodeId
from dynamo.ports import RecordStore
from dynamo.repair.recovery.boot import Boot

MARK_INTERVAL_MS = 1000.0
"""Raising it lets a revert lose more writes unnoticed; lowering it costs syncs and messages."""
OWN_MARK, EARLIER_MARKS, PEER_MARKS = "progress mark", "earlier progress marks", "marks of peers"
"""Metadata names."""

Mark: TypeAlias = tuple[int, int]


class ProgressMarks(Component):
    """This node's marks and those that it has witnessed. It outlives the kernels."""

    def __init__(self, store: RecordStore, interval_ms: float) -> None:
        self._store = store
        self._interval_ms, self._due_ms = min(interval_ms, MARK_INTERVAL_MS), 0.0
        self._boot = self._durable_count = self._position = 0
        self._counts: dict[int, int] = {}
        """The last logged count of each recent boot. Empty in a node that sends no marks."""
        self._witnesses: Collection[NodeId] = ()
        self._sent: dict[NodeId, int] = {}
        """The last count sent to each linked witness."""
        self._witnessed = self._load(PEER_MARKS, dict[str, Mark])
        self._staged = self._saved = dict(self._witnessed)
        """A witnessed mark is saved one interval late. Images that are taken of all nodes at about
        the same time therefore do not contradict each other."""

    def begin(self, boot: Boot) -> None:
        """Start marking. The store must keep its durable writes through a power loss."""
        stored = self._load(EARLIER_MARKS, dict[int, int]) | self._load(OWN_MARK, dict[int, int])
        self._counts = {number: stored[number] for number in boot.history if number in stored}
        self._store.put_meta(EARLIER_MARKS, msgspec.msgpack.encode(self._counts))
        self._boot = boot.number
        self._log(0, None)

    def follow_ring(self, members: Collection[NodeId], witnesses: Collection[NodeId]) -> None:
        self._witnesses, self._sent = witnesses, {}
        self._witnessed = {peer: mark for peer, mark in self._witnessed.items() if peer in members}

    def get_witnessed(self, peer: str) -> Mark | None:
        """Return the mark for a handshake with this peer."""
        return self._witnessed.get(peer)

    def is_rolled_back(self, witnessed: Mark | None) -> bool:
        """Return whether a peer's handshake has a mark that this disk has lost."""
        if witnessed is None:
            return False
        boot, count = witnessed
        return count > self._counts.get(boot, count)

    def handlers(self) -> dict[type[Any], Handler]:
        return {ProgressMark: self._on_mark}

    def deadline(self) -> float | None:
        return self._due_ms if self._witnessed != self._saved or self._has_new_writes() else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        for peer in self._witnesses:
            if peer in up:
                self._sent.setdefault(peer, 0)
        if now_ms >= self._due_ms and self.deadline() is not None:
            self._due_ms = now_ms + self._interval_ms
            if self._staged != self._saved:
                self._store.put_meta(PEER_MARKS, msgspec.msgpack.encode(self._staged))
            self._saved, self._staged = self._staged, dict(self._witnessed)
            if self._has_new_writes():
                count = self._counts[self._boot] + 1
                self._log(count, OnDurable(partial(self._announce, count)))
        return self._announce(self._durable_count, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._sent.pop(node, None)
        return []

    def status(self, now_ms: float) -> dict[str, Any]:
        return {"progress_mark": self._durable_count}

    def _has_new_writes(self) -> bool:
        """Without a linked witness the count stands still. A machine that was reverted together
        with its memory could otherwise overtake its lost marks."""
        if not (self._counts and self._sent):
            return False
        page = self._store.changed(self._position, 0)
        return page.left > 0 or not page.reaches

    def _log(self, count: int, token: OnDurable | None) -> None:
        self._counts[self._boot], self._position = count, self._store.changed(0, 0).upto
        self._store.put_meta(OWN_MARK, msgspec.msgpack.encode({self._boot: count}), token)

    def _announce(self, count: int, now_ms: float) -> list[Effect]:
        self._durable_count = count
        peers = tuple(peer for peer, sent in self._sent.items() if sent < count)
        self._sent.update(dict.fromkeys(peers, count))
        return [Broadcast(peers, ProgressMark(PROGRESS_MARK, self._boot, count))] if peers else []

    def _on_mark(self, source: NodeId, message: ProgressMark, now: Instant) -> list[Effect]:
        boot, count = self._witnessed.get(source, (0, 0))
        if message.boot != boot or message.number > count:
            self._witnessed[source] = message.boot, message.number
        return []

    def _load[Stored](self, name: str, shape: type[Stored]) -> Stored:
        """Return a stored dict, or an empty one: corrupt marks are no reason to discard a store."""
        try:
            return msgspec.msgpack.decode(self._store.get_meta(name) or b"", type=shape)
        except CorruptData, msgspec.DecodeError:
            return shape()
