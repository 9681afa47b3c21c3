"""The rebuild of a reverted disk, whose sources may be reverted too.

Invariant: an image never counts as one of the N-W+1 sources. If too few others exist, a partition
is merged once every co-owner has been read to its end, and so has all writes that any disk kept.

See design/repair.md#rolled-back-disks.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Decision
from dynamo.messages.kv import ReplicaPage
from dynamo.model.types import NodeId, PartitionId
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.repair.recovery.reverted_disks import RevertedDisks

IMAGE_RETRY_MS = 60_000.0
"""Delay before an image is asked again whether it has become complete. The operator's consent ends
it. Lowering it: more pages are read in vain while strong tables wait."""


class ImageMerge(Rebuild):
    """Without a reverted source, it behaves like any rebuild."""

    def attach(
        self,
        disks: RevertedDisks,
        *,
        has_strong_tables: bool,
        has_consent: bool,
        on_merged: Callable[[PartitionId], None],
    ) -> None:
        """Call it before any event. `on_merged` lets a partition's plain tables serve."""
        self._disks, self._on_merged = disks, on_merged
        self._has_strong_tables, self._has_consent = has_strong_tables, has_consent
        self._images: dict[PartitionId, set[NodeId]] = {}
        """The sources that were read to their end as images, without their registers."""
        self._on_image: set[PartitionId] = set()
        """The partitions whose current scan has returned such a page."""
        self._with_images: set[PartitionId] = set()
        self._up: set[NodeId] = set()

    def continue_from(self, previous: Rebuild) -> None:
        super().continue_from(previous)
        if isinstance(previous, ImageMerge):
            self._images, self._on_image = previous._images, previous._on_image
            self._with_images = previous._with_images

    def is_merging(self, partition: PartitionId) -> bool:
        """Return whether the sources of a partition may be from different times.

        A source that has stopped since it was read may have been found to be reverted.
        """
        sources = (node for nodes, _ in self._required_sources(partition) for node in nodes)
        if any(map(self._disks.accepts_source, sources)) or self._copied[partition] - self._up:
            self._with_images.add(partition)
        return partition in self._with_images or partition in self._disks.merged

    def count_merged(self) -> int:
        return len(self._disks.merged.intersection(self._copied))

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._up = up
        return super().advance(up, now_ms)

    def page(
        self, node: NodeId, page: ReplicaPage, now_ms: float, rest: ReplicaPage | None = None
    ) -> list[Decision]:
        if not self.waits_for(node, page.id):
            return []
        partition, after = self.requested(page.id)
        if not after:
            self._on_image.discard(partition)
        is_image = not (page.whole or self.is_given_up(node)) and self._disks.accepts_source(node)
        if is_image and partition not in self._disks.merged:
            self._on_image.add(partition)
        decisions = super().page(node, page, now_ms, rest)
        is_read = page.last or partition in self._disks.merged
        if is_image and is_read and not self._has_consent:
            self._not_before_ms[partition, node] = now_ms + IMAGE_RETRY_MS
        return decisions

    def status(self, now_ms: float) -> dict[str, Any]:
        status = super().status(now_ms)
        if merged := self.count_merged():
            status["partitions_merged"] = merged
            if not self._has_consent:
                status["waits_for_consent"] = True
                if self._disks.is_bootstrapped_again:
                    status["bootstrapped_again"] = True
        return status

    def _list_awaited(self, down: frozenset[NodeId]) -> list[NodeId]:
        return [
            node for node in super()._list_awaited(down) if not self._disks.accepts_source(node)
        ]

    def _accepts_incomplete(self, partition: PartitionId, node: NodeId) -> bool:
        return partition in self._on_image or super()._accepts_incomplete(partition, node)

    def _record_partial(self, partition: PartitionId, node: NodeId) -> None:
        if partition in self._on_image and self._has_strong_tables:
            self._images.setdefault(partition, set()).add(node)
        else:
            super()._record_partial(partition, node)

    def _pick_source(self, partition: PartitionId, up: set[NodeId], now_ms: float) -> NodeId | None:
        unread = super()._pick_source(partition, up - self._images.get(partition, set()), now_ms)
        return unread or super()._pick_source(partition, up, now_ms)

    def _finish_if_complete(self, partition: PartitionId) -> list[Decision]:
        decisions = super()._finish_if_complete(partition)
        images = self._images.get(partition)
        if images and not decisions and self._is_complete(partition, also_read=images):
            del self._images[partition]
            self._on_merged(partition)
            self._disks.record_merge(partition)
        return decisions
