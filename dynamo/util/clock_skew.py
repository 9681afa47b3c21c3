"""How far the wall clocks of other members are from this node's own.

    asked ──▶ peer, whose clock says T ──▶ answered, `took` later       offset = T + took / 2 - mine

Right to half of what the answer took (Cristian, 1989). Nobody sets a clock by it. It tells whose
clock is wrong, and which time is over for every node.
"""

from collections.abc import Collection

from dynamo.model.types import NodeId


class ClockSkew:
    """What was learned last of each member."""

    __slots__ = ("ahead_ms",)

    def __init__(self) -> None:
        self.ahead_ms: dict[NodeId, int] = {}
        """By member; negative if it is behind."""

    def learn(self, node: NodeId, theirs_ms: int, took_ms: float, mine_ms: int) -> None:
        """Its clock said so in an answer that took so long and is here now."""
        self.ahead_ms[node] = theirs_ms + int(took_ms / 2) - mine_ms

    def keep(self, members: Collection[NodeId]) -> None:
        """Forget who is no member any more."""
        self.ahead_ms = {node: ms for node, ms in self.ahead_ms.items() if node in members}

    def latest_ms(self, wall_ms: int) -> int:
        """By the foremost of all clocks, when this node's own says `wall_ms`."""
        return wall_ms + max([0, *self.ahead_ms.values()])

    def earliest_ms(self, wall_ms: int) -> int:
        """By the hindmost."""
        return wall_ms + min([0, *self.ahead_ms.values()])
