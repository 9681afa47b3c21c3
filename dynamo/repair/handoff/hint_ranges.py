"""Serves a fallback node's part of a partial query: its hints in a range of keys."""

from typing import Any

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect, Send
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.query import REPLICA_RANGE, HintQuery, ReplicaRange
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.ports import CORRUPT, RecordStore
from dynamo.repair.handoff.hints import HintStore, hint_key, parse_hint_key

HINTS_PER_PAGE_MAX = 16
"""Few, because records may be large. Raising it saves requests."""
PAGE_BYTES_TARGET = 1 << 20
"""The page ends with the record that reaches this size."""


class HintRanges(Component):
    def __init__(self, hints: HintStore, store: RecordStore) -> None:
        self._hints = hints
        self._store = store

    def handlers(self) -> dict[type[Any], Handler]:
        return {HintQuery: self._answer}

    def _answer(self, source: NodeId, query: HintQuery, now: Instant) -> list[Effect]:
        owners = tuple(self._hints.kept())
        keys = {key for owner in owners for key in self._list_keys(owner, query)}
        first = sorted(keys, reverse=query.reverse)[:HINTS_PER_PAGE_MAX]
        try:
            records = [self._hints.held(key, owners) for key in first]
        except CorruptData:
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, query.id, CORRUPT))]
        items: list[tuple[ItemKey, bytes]] = []
        size = 0
        for key, record in zip(first, records, strict=True):
            if record is not None and size < PAGE_BYTES_TARGET:
                items.append((key, record))
                size += len(record)
        has_more = len(items) == HINTS_PER_PAGE_MAX or size >= PAGE_BYTES_TARGET
        return [Send(source, ReplicaRange(REPLICA_RANGE, query.id, tuple(items), has_more))]

    def _list_keys(self, owner: NodeId, query: HintQuery) -> list[ItemKey]:
        after = hint_key(owner, query.after)
        until = hint_key(owner, query.until)
        rows = self._store.scan(after, until, HINTS_PER_PAGE_MAX, reverse=query.reverse)
        return [parse_hint_key(key)[1] for key, _ in rows]
