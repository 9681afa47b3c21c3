"""Divide a stream's operations into steps, and order the steps that touch the same item.

Invariant: a write's step follows the unfinished steps of all earlier operations on its item, and a
read's step those of earlier writes. A step follows only steps of earlier requests or of a lower
level, so there is no cycle, and no step writes an item twice.
"""

from collections.abc import Hashable, Iterable
from typing import Any, TypeAlias

from dynamo_protos.pipeline_pb2 import Operation

Item: TypeAlias = tuple[str, bytes, bytes]
"""Table, key and sort key."""

READS = frozenset(("get", "strong_get"))


class Step:
    """Operations of one request that run as one batch, or a single operation."""

    __slots__ = ("after", "indexes", "items", "kind", "level", "requests")

    def __init__(self, kind: str, level: int) -> None:
        self.kind = kind
        """The field of `Operation` that is set; empty if none is."""
        self.level = level
        self.after: set[Step] = set()
        self.indexes: list[int] = []
        """The operations' positions in their request."""
        self.items: list[Item] = []
        self.requests: list[Any] = []


class ItemOrder:
    """Tracks the unfinished steps of one stream by item."""

    def __init__(self) -> None:
        self._last_write: dict[Item, Step] = {}
        self._reads: dict[Item, set[Step]] = {}
        """The reads since the item's last write."""

    def plan(self, operations: Iterable[Operation]) -> list[Step]:
        """Return the steps of the stream's next request. Pass each to `finish` after it has run."""
        steps: dict[Hashable, Step] = {}
        for index, operation in enumerate(operations):
            kind = operation.WhichOneof("request") or ""
            request = getattr(operation, kind or "get")
            item = (request.table, request.key, request.sort_key)
            is_read = kind in READS
            earlier = None if is_read else self._reads.pop(item, None)
            if earlier is None and item in self._last_write:
                earlier = {self._last_write[item]}
            level = 1 + max([each.level for each in earlier]) if earlier else 0
            name = (kind, item[0], level, _batch_options(kind, request) or index)
            step = steps.get(name)
            if step is None:
                step = steps[name] = Step(kind, level)
            step.indexes.append(index)
            step.items.append(item)
            step.requests.append(request)
            if earlier:
                step.after |= earlier
            if is_read:
                self._reads.setdefault(item, set()).add(step)
            else:
                self._last_write[item] = step
        for step in steps.values():
            step.level = 0  # Operations that wait only for earlier requests can share a step.
        return list(steps.values())

    def finish(self, step: Step) -> None:
        """Forget a step, so that later operations do not wait for it."""
        step.after.clear()
        for item in step.items:
            if self._last_write.get(item) is step:
                del self._last_write[item]
            elif (reads := self._reads.get(item)) is not None:
                reads.discard(step)
                if not reads:
                    del self._reads[item]


def _batch_options(kind: str, request: Any) -> tuple[object, ...] | None:
    """Return what the operations of a batch must share, or None if this one runs alone."""
    if kind == "get" and not request.HasField("session"):
        r = request.r if request.HasField("r") else None
        pr = request.pr if request.HasField("pr") else None
        return r, pr, request.strict, request.blocking_repair
    if kind in ("put", "delete") and not request.HasField("session"):
        return request.w if request.HasField("w") else None, request.strict
    return None
