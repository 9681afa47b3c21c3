"""Estimates of how far other members' wall clocks are from this node's (Cristian, 1989).

    offset = peer's time + round trip / 2 - local time

The error is at most half the round trip. The estimates identify wrong clocks and times that have
passed on every node; no clock is adjusted.
"""

from collections.abc import Collection

from dynamo.model.types import NodeId


class ClockSkew:
    """The latest offset of each member."""

    __slots__ = ("ahead_ms",)

    def __init__(self) -> None:
        self.ahead_ms: dict[NodeId, int] = {}
        """By member; negative if it is behind."""

    def learn(self, node: NodeId, theirs_ms: int, took_ms: float, mine_ms: int) -> None:
        """Record a peer's time from a response that has just arrived after `took_ms`."""
        self.ahead_ms[node] = theirs_ms + int(took_ms / 2) - mine_ms

    def keep(self, members: Collection[NodeId]) -> None:
        """Drop the offsets of former members."""
        self.ahead_ms = {node: ms for node, ms in self.ahead_ms.items() if node in members}

    def latest_ms(self, wall_ms: int) -> int:
        """Return the time on the clock furthest ahead, given the local time."""
        return wall_ms + max([0, *self.ahead_ms.values()])

    def earliest_ms(self, wall_ms: int) -> int:
        """Return the time on the clock furthest behind, given the local time."""
        return wall_ms + min([0, *self.ahead_ms.values()])
