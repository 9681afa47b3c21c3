"""Has clients retry while a node that has just been added connects.

Joint quorums count a joining node as an owner that is down until it has a link. If another node is
sick, a request that starts in those milliseconds would miss its quorum.
"""

from collections.abc import Callable

from dynamo.component import Component
from dynamo.messages.events import Effect
from dynamo.model.types import NodeId
from dynamo.ring.joint import Rings, leaving

PAUSE_MS_MAX = 150.0
"""Raising it delays requests longer, once, if the node is not running yet; lowering it gives a
running one less time to connect."""


class JoinPause(Component):
    def __init__(self, me: NodeId, rings: Rings, set_paused: Callable[[bool], None]) -> None:
        """The pause begins with the first `advance`. Nodes of other regions are not awaited."""
        joining = leaving(rings.target, rings.ring) if rings.target and not rings.is_pending else ()
        region = rings.region_of(me)
        local = rings.members_in([region.slot] if region else []) if joining else ()
        self._awaited = set() if me in joining else {*joining} & {*local}
        self._set_paused = set_paused
        self._until_ms: float | None = None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if self._awaited:
            self._until_ms = self._until_ms or now_ms + PAUSE_MS_MAX
            self._awaited = self._awaited - up if now_ms < self._until_ms else set()
            self._set_paused(bool(self._awaited))
        return []

    def deadline(self) -> float | None:
        return self._until_ms if self._awaited else None
